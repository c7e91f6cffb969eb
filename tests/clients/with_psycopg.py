"""Uses psycopg 3 on the empty database in DATABASE_URL."""

import os
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase

import psycopg
from psycopg import errors

URL = os.environ["DATABASE_URL"]
ZONES = ["Asia/Tokyo", "Europe/Paris", "America/Lima", "Africa/Cairo", "Asia/Dubai", "Pacific/Fiji"]
raises = TestCase().assertRaises


def on_six_connections(work: Callable[[psycopg.Connection, int], None]) -> None:
    def connect_and_work(me: int) -> None:
        with psycopg.connect(URL, channel_binding="require") as connection:
            work(connection, me)

    with ThreadPoolExecutor(6) as threads:
        list(threads.map(connect_and_work, range(6)))


def prepare_and_pipeline(connection: psycopg.Connection, me: int) -> None:
    connection.execute(f"set time zone '{ZONES[me]}'; set app.me = {me}")
    connection.commit()
    # psycopg prepares a statement at its sixth use, and keeps 100. All connections choose the same names.
    for statement in range(110):
        query = f"select %s::int + {1000 * me + statement}, current_setting('timezone'), current_setting('app.me')"
        with connection.pipeline():
            cursors = [connection.execute(query, (n,)) for n in range(7)]
            connection.commit()
        assert [it.fetchone() for it in cursors] == [(n + 1000 * me + statement, ZONES[me], str(me)) for n in range(7)]
    with connection.transaction():
        connection.cursor().executemany("insert into items values (%s, %s)", [(me, f"ü{n}") for n in range(20)])
        with raises(errors.DivisionByZero), connection.transaction():
            connection.execute("delete from items where owner = %s", (me,))
            connection.execute("select 1 / 0")
    with connection.cursor("on_the_server") as cursor:
        assert set(cursor.execute("select name from items where owner = %s", (me,))) == {(f"ü{n}",) for n in range(20)}


def keep_state(connection: psycopg.Connection, me: int) -> None:
    connection.autocommit = True
    connection.execute("create temporary table scratch (owner int, n int)")
    rows = [(str(me), str(n)) for n in range(1000)]
    with connection.cursor().copy("copy scratch from stdin") as copy:
        for row in rows:
            copy.write_row(row)
    with connection.cursor().copy("copy scratch to stdout") as copy:
        assert list(copy.rows()) == rows
    connection.execute("drop table scratch")
    for _ in range(10):
        inserted = connection.execute("insert into orders default values returning id, id").fetchone()
        assert connection.execute("select currval('orders_id_seq'), lastval()").fetchone() == inserted


with psycopg.connect(URL) as reader, psycopg.connect(URL) as writer:
    writer.execute("create table items (owner int, name text); create table orders (id serial)")
    writer.execute("create table accounts (id int, balance int); insert into accounts values (1, 100), (2, 100)")
    writer.commit()
    # The two statements get the same name. If the reader ran the writer's statement, it would empty account 1.
    for _ in range(2):
        for _ in range(7):
            assert reader.execute("select balance from accounts where id = %s", (1,)).fetchall() == [(100,)]
        for _ in range(7):
            assert writer.execute("update accounts set balance = 0 where id = %s returning balance", (2,)).fetchall() == [(0,)]
        reader.commit()
        writer.commit()

    # Postgres refuses a prepared statement whose columns have changed.
    # The writer leaves a transaction open, so that a pool has to move the reader to another backend.
    reader.execute("select * from accounts", prepare=True)
    reader.commit()
    writer.execute("alter table accounts add note text default 'new'")
    writer.commit()
    writer.execute("select 1")
    with raises(errors.FeatureNotSupported):
        reader.execute("select * from accounts")
    reader.rollback()
    assert sorted(reader.execute("select * from accounts", prepare=True)) == [(1, 100, "new"), (2, 0, "new")]

on_six_connections(prepare_and_pipeline)
on_six_connections(keep_state)

# What libpq 17 and 18 have added: TLS at once, a later protocol, and cancel requests inside TLS.
with psycopg.connect(URL, autocommit=True, sslnegotiation="direct", max_protocol_version="latest") as connection:
    threading.Timer(0.5, connection.cancel_safe).start()
    with raises(errors.QueryCanceled):
        connection.execute("select pg_sleep(30)")
    connection.execute("listen news")
    with psycopg.connect(URL) as other:
        other.execute("notify news, 'hello'")
    assert [notice.payload for notice in connection.notifies(timeout=30, stop_after=1)] == ["hello"]

with psycopg.connect(URL, autocommit=True) as connection:
    doomed = f"{connection.info.dbname}_doomed"
    connection.execute(f"create database {doomed}")
    visitor = psycopg.connect(URL, dbname=doomed, autocommit=True)
    assert visitor.execute("select current_database()").fetchone() == (doomed,)
    connection.execute(f"drop database {doomed} with (force)")
    with raises(psycopg.OperationalError):
        visitor.execute("select 1")
