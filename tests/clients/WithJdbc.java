// Uses the JDBC driver on the empty database in DATABASE_URL.

import java.io.StringReader;
import java.io.StringWriter;
import java.net.URI;
import java.sql.*;
import java.util.*;
import java.util.concurrent.*;
import org.postgresql.PGConnection;

public class WithJdbc {
    public static void main(String[] arguments) throws Exception {
        try (Connection admin = connect(); Connection reader = connect()) {
            run(admin, "create table counter as select 0 as n; create table orders (id serial, owner int)");
            onSixConnections(WithJdbc::prepareAndSet);

            // The driver prepares a statement again when Postgres says that its columns have changed.
            run(admin, "create table shapes as select 1 as a");
            for (int n = 0; n < 7; n++) check(run(reader, "select * from shapes"), List.of(1));
            run(admin, "alter table shapes alter a type text, add b int default 2");
            // This open transaction makes a pool move the reader to another backend.
            admin.setAutoCommit(false);
            run(admin, "select 1");
            check(run(reader, "select * from shapes"), List.of("1", 2));
            admin.setAutoCommit(true);

            Statement slow = reader.createStatement();
            slow.setQueryTimeout(1);
            check(errorCode(() -> slow.execute("select pg_sleep(30)")), "57014");

            onSixConnections(WithJdbc::keepState);
            check(run(admin, "select n from counter"), List.of(60));
            run(reader, "listen news");
            run(admin, "notify news, 'hello'");
            check(reader.unwrap(PGConnection.class).getNotifications(30_000)[0].getParameter(), "hello");
        }
    }

    static void prepareAndSet(Connection connection, int me) throws Exception {
        run(connection, "create schema tenant" + me + " create table items (n int primary key, owner int default " + me + ")");
        connection.setSchema("tenant" + me);
        int isolation = me % 2 == 0 ? Connection.TRANSACTION_REPEATABLE_READ : Connection.TRANSACTION_READ_COMMITTED;
        connection.setTransactionIsolation(isolation);
        PreparedStatement insert = connection.prepareStatement("insert into items values (?)");
        for (int n = 0; n < 300; n++) {
            insert.setInt(1, n);
            insert.addBatch();
        }
        check(Arrays.stream(insert.executeBatch()).sum(), 300);

        // The driver names a statement at its fifth use, and keeps 256. All connections choose the same names.
        for (int n = 0; n < 270; n++) {
            String query = "select n + " + (1000 * me + n) + ", owner from items where n = ?";
            for (int use = 0; use < (n < 20 ? 7 : 1); use++) check(run(connection, query, use), List.of(use + 1000 * me + n, me));
        }
        check(connection.getTransactionIsolation(), isolation);

        connection.setAutoCommit(false);
        Savepoint savepoint = connection.setSavepoint();
        check(errorCode(() -> run(connection, "delete from items where n > 0; insert into items values (0)")), "23505");
        connection.rollback(savepoint);
        Statement scan = connection.createStatement();
        scan.setFetchSize(40);
        ResultSet rows = scan.executeQuery("select * from items order by n");
        for (int n = 0; n < 300; n++) check(List.of(rows.next(), rows.getInt(1), rows.getInt(2)), List.of(true, n, me));
        connection.commit();
    }

    static void keepState(Connection connection, int me) throws Exception {
        run(connection, "create temporary table scratch (owner int)");
        var copier = connection.unwrap(PGConnection.class).getCopyAPI();
        String lines = (me + "\n").repeat(10);
        check(copier.copyIn("copy scratch from stdin", new StringReader(lines)), 10L);
        StringWriter copied = new StringWriter();
        copier.copyOut("copy scratch to stdout", copied);
        check(copied.toString(), lines);
        run(connection, "drop table scratch");

        for (int n = 0; n < 10; n++) {
            run(connection, "select pg_advisory_lock(?)", 5);
            run(connection, "update counter set n = ? + 1", run(connection, "select n from counter").get(0));
            check(run(connection, "select pg_advisory_unlock(?)", 5), List.of(true));
        }
        List<Object> id = run(connection, "insert into orders (owner) values (?) returning id", me);
        check(run(connection, "select currval('orders_id_seq')::int"), id);
    }

    /** A JDBC URL has no place for the role and the password before the host. */
    static Connection connect() throws SQLException {
        URI uri = URI.create(System.getenv("DATABASE_URL"));
        String[] login = uri.getUserInfo().split(":", 2);
        String address = uri.getHost() + ":" + uri.getPort() + uri.getRawPath() + "?" + uri.getRawQuery();
        return DriverManager.getConnection("jdbc:postgresql://" + address, login[0], login[1]);
    }

    interface Work {
        void on(Connection connection, int me) throws Exception;
    }

    static void onSixConnections(Work work) throws Exception {
        List<Callable<Void>> tasks = new ArrayList<>();
        for (int me : List.of(0, 1, 2, 3, 4, 5)) {
            Connection connection = connect();
            tasks.add(() -> {
                try (connection) {
                    work.on(connection, me);
                }
                return null;
            });
        }
        ExecutorService threads = Executors.newFixedThreadPool(6);
        List<Future<Void>> results = threads.invokeAll(tasks);
        threads.shutdown();
        for (Future<Void> result : results) result.get();
    }

    /** Returns the values of all rows in one list. */
    static List<Object> run(Connection connection, String query, Object... parameters) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(query)) {
            for (int n = 0; n < parameters.length; n++) statement.setObject(n + 1, parameters[n]);
            List<Object> values = new ArrayList<>();
            ResultSet rows = statement.execute() ? statement.getResultSet() : null;
            while (rows != null && rows.next()) {
                for (int n = 1; n <= rows.getMetaData().getColumnCount(); n++) values.add(rows.getObject(n));
            }
            return values;
        }
    }

    static String errorCode(Callable<?> action) throws Exception {
        try {
            return "the result " + action.call();
        } catch (SQLException error) {
            return error.getSQLState();
        }
    }

    static void check(Object actual, Object expected) {
        if (!expected.equals(actual)) throw new AssertionError("expected " + expected + ", got " + actual);
    }
}
