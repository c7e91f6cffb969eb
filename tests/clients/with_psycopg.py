"""Uses psycopg 3 on the empty database in DATABASE_URL."""

import os
import threading

import psycopg

URL = os.environ["DATABASE_URL"]
# psycopg prepares a statement at its sixth use, also inside a transaction. docs/proxy.md asks for this argument.
ARGUMENTS = {"prepare_threshold": None} if "-pooler" in URL else {}


def add_items(worker):
    with psycopg.connect(URL, **ARGUMENTS) as connection:
        for number in range(20):
            connection.execute("insert into items values (%s, %s)", (worker, f"ü{number}"))
            connection.commit()


with psycopg.connect(URL, channel_binding="require", **ARGUMENTS) as connection:
    connection.execute("create table items (worker int, name text)")
    connection.commit()
    workers = [threading.Thread(target=add_items, args=(worker,)) for worker in range(6)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    with connection.cursor().copy("copy items from stdin") as copy:
        for number in range(1000):
            copy.write_row((-1, str(number)))
    connection.cursor().executemany("insert into items values (-2, %s)", [("a",), ("b",)])
    with connection.cursor("on_the_server") as cursor:
        assert len(list(cursor.execute("select * from items"))) == 1122
    connection.rollback()
    assert connection.execute("select count(*) from items").fetchone() == (120,)

# What libpq 17 and 18 have added: TLS at once, a later protocol, and cancel requests inside TLS.
with psycopg.connect(URL, autocommit=True, sslnegotiation="direct", max_protocol_version="latest") as connection:
    threading.Timer(0.5, connection.cancel_safe).start()
    try:
        connection.execute("select pg_sleep(30)")
        raise AssertionError("the query was not cancelled")
    except psycopg.errors.QueryCanceled:
        pass
    # Outside a transaction, prepared statements and LISTEN work on both addresses.
    assert [connection.execute("select %s::int", (n,)).fetchone()[0] for n in range(10)] == list(range(10))
    connection.execute("listen news")
    with psycopg.connect(URL) as other:
        other.execute("notify news, 'hello'")
    assert [notice.payload for notice in connection.notifies(timeout=30, stop_after=1)] == ["hello"]
