"""Uses asyncpg on the empty database in DATABASE_URL."""

import asyncio
import os
from unittest import TestCase

import asyncpg

URL = os.environ["DATABASE_URL"]
raises = TestCase().assertRaises


async def prepare(connection: asyncpg.Connection, me: int) -> None:
    await connection.execute(f"create schema tenant{me}; set search_path = tenant{me}")
    await connection.execute(f"create table items (n int primary key, owner int default {me})")
    await connection.executemany("insert into items values ($1)", [(n,) for n in range(50)])
    copied = await connection.copy_records_to_table("items", columns=["n"], records=[(n,) for n in range(50, 500)])
    assert copied == "COPY 450"
    # This statement has the same text in all connections, but reads another table in each.
    find = await connection.prepare("select n, owner from items where n = $1")
    # asyncpg prepares every statement, in a round trip of its own, and keeps 100.
    for n in range(120):
        assert await connection.fetchval(f"select $1::int + {1000 * me + n}", 7) == 7 + 1000 * me + n
        assert tuple(await find.fetchrow(n)) == (n, me)
    # asyncpg looks up an unknown type between preparing a statement and running it.
    await connection.execute(f"create type mood as enum ('mood {me}')")
    assert await connection.fetchval("select $1::mood[]", [f"mood {me}"]) == [f"mood {me}"]

    async with connection.transaction():
        with raises(asyncpg.UniqueViolationError):
            async with connection.transaction():
                await connection.execute("delete from items where n > $1", 0)
                await connection.execute("insert into items values ($1)", 0)
        rows = [tuple(row) async for row in connection.cursor("select * from items order by n")]
        assert rows == [(n, me) for n in range(500)]


async def time_out(connection: asyncpg.Connection, me: int) -> None:
    """Half of the connections cancel a query, which must not disturb the other half."""
    if me % 2:
        with raises(TimeoutError):
            await connection.execute("select pg_sleep(60)", timeout=0.5)
    # This query waits until the cancelled one has ended.
    assert await asyncio.wait_for(connection.fetchval("select $1::int from pg_sleep(0.6)", me), 30) == me


async def borrow(pool: asyncpg.Pool, me: int) -> None:
    # asyncpg's pool resets settings and releases advisory locks when it gets a connection back.
    async with pool.acquire() as connection:
        assert await connection.fetchval("show work_mem") != "1234kB"
        await connection.execute("set work_mem = 1234")
        await connection.execute("select pg_advisory_lock($1)", 5)
        count = await connection.fetchval("select n from counter")
        await connection.execute("update counter set n = $1", count + 1)
        key = await connection.fetchval("insert into orders (owner) values ($1) returning id", me)
        assert await connection.fetchval("select lastval()") == key


async def main() -> None:
    admin, *clients = await asyncio.gather(*(asyncpg.connect(URL) for _ in range(7)))
    await admin.execute("create table counter as select 0 as n; create table orders (id serial, owner int)")
    await asyncio.gather(*map(prepare, clients, range(6)))
    await asyncio.gather(*map(time_out, clients, range(6)))

    # asyncpg prepares a statement again when Postgres says that its columns have changed.
    await admin.execute("create table shapes as select 1 as a")
    for client in clients:
        assert dict(await client.fetchrow("select * from public.shapes")) == {"a": 1}
    await admin.execute("alter table shapes alter a type text, add b int default 2")
    rows = await asyncio.gather(*(client.fetchrow("select * from public.shapes") for client in clients))
    assert [dict(row) for row in rows] == [{"a": "1", "b": 2}] * 6

    heard: asyncio.Queue[str] = asyncio.Queue()
    await admin.add_listener("news", lambda _connection, _pid, _channel, payload: heard.put_nowait(payload))
    for me, client in enumerate(clients):
        await client.execute("select pg_notify('news', $1)", str(me))
        assert await asyncio.wait_for(heard.get(), 30) == str(me)
    await asyncio.gather(*(connection.close() for connection in [admin, *clients]))

    async with asyncpg.create_pool(URL) as pool:
        await asyncio.gather(*(borrow(pool, me) for me in range(40)))
        assert await pool.fetchval("select n from counter") == 40


asyncio.run(main())
