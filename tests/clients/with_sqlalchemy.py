"""Generates and runs an Alembic migration on the empty database in DATABASE_URL, and uses the result through the ORM."""

import os
import pathlib
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from unittest import TestCase

import sqlalchemy as sa
from alembic import command, config
from sqlalchemy import orm

engine = sa.create_engine(os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:"))

ENVIRONMENT = """
from alembic import context
given = context.config.attributes
with given["engine"].connect() as connection:
    context.configure(connection=connection, target_metadata=given["metadata"])
    with context.begin_transaction():
        context.run_migrations()
"""


class Base(orm.DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    name: orm.Mapped[str] = orm.mapped_column(index=True, unique=True)


def in_six_threads(work: Callable[[int], None]) -> None:
    with ThreadPoolExecutor(6) as threads:
        list(threads.map(work, range(6)))


def commit(connection: sa.Connection, statement: str) -> object:
    """Runs a statement in a transaction of its own, and returns its first value."""
    with connection.begin():
        result = connection.execute(sa.text(statement))
        return result.scalar() if result.returns_rows else None


def repeat_a_query(me: int) -> None:
    # Each transaction commits, because psycopg drops its prepared statements at a rollback.
    with engine.connect() as connection:
        for n in range(70):
            with connection.begin():
                assert connection.scalar(sa.text(f"select :n + {1000 * me}"), {"n": n}) == n + 1000 * me


def keep_sessions_apart() -> None:
    with ExitStack() as stack:
        tenant, restorer, *others = clients = [stack.enter_context(engine.connect()) for _ in range(6)]
        commit(tenant, "create schema tenant create view items as select -1 as id")
        commit(tenant, "set search_path = tenant")
        # The output of pg_dump begins with this statement.
        commit(restorer, "select pg_catalog.set_config('search_path', '', false)")
        assert [commit(it, "select min(id) from items") for it in [tenant, *others]] == [-1, None, None, None, None]
        assert commit(restorer, "select to_regclass('items')") is None
        for client in tenant, restorer:
            commit(client, "reset search_path")

        for holder in clients:
            assert commit(holder, "select pg_try_advisory_lock(5)")
            assert not any(commit(it, "select pg_try_advisory_lock(5)") for it in clients if it is not holder)
            assert commit(holder, "select pg_advisory_unlock(5)")


def add_items(me: int) -> None:
    for name in (f"item {me} {n}" for n in range(15)):
        with orm.Session(engine) as session, session.begin():
            session.add(item := Item(name=name))
            with TestCase().assertRaises(sa.exc.IntegrityError), session.begin_nested():
                session.add(Item(name=name))
            key = item.id
        with orm.Session(engine) as session:
            assert session.get_one(Item, key).name == name
    with orm.Session(engine) as session:
        mine = sa.select(Item.name).where(Item.name.startswith(f"item {me} ")).order_by(Item.id)
        assert list(session.scalars(mine.execution_options(yield_per=4))) == [f"item {me} {n}" for n in range(15)]


with tempfile.TemporaryDirectory() as directory:
    alembic = config.Config(f"{directory}/alembic.ini", attributes={"engine": engine, "metadata": Base.metadata})
    command.init(alembic, f"{directory}/migrations")
    pathlib.Path(directory, "migrations/env.py").write_text(ENVIRONMENT)
    alembic.set_main_option("script_location", f"{directory}/migrations")
    command.revision(alembic, "Add items", autogenerate=True)
    command.upgrade(alembic, "head")
    command.check(alembic)

    in_six_threads(repeat_a_query)
    keep_sessions_apart()
    in_six_threads(add_items)

    command.downgrade(alembic, "base")
    assert sa.inspect(engine).get_table_names() == ["alembic_version"]
