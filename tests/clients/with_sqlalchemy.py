"""Generates and runs an Alembic migration on the empty database in DATABASE_URL, and uses the result through the ORM."""

import os
import pathlib
import tempfile
from concurrent.futures import ThreadPoolExecutor

import sqlalchemy as sa
from alembic import command, config
from sqlalchemy import orm

URL = os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:")
engine = sa.create_engine(URL, pool_pre_ping=True, connect_args={"prepare_threshold": None} if "-pooler" in URL else {})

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
    name: orm.Mapped[str] = orm.mapped_column(index=True)


def add_item(number):
    with orm.Session(engine) as session, session.begin():
        session.add(Item(name=f"item {number}"))


with tempfile.TemporaryDirectory() as directory:
    alembic = config.Config(f"{directory}/alembic.ini", attributes={"engine": engine, "metadata": Base.metadata})
    command.init(alembic, f"{directory}/migrations")
    pathlib.Path(directory, "migrations/env.py").write_text(ENVIRONMENT)
    alembic.set_main_option("script_location", f"{directory}/migrations")
    command.revision(alembic, "Add items", autogenerate=True)
    command.upgrade(alembic, "head")
    command.check(alembic)

    with ThreadPoolExecutor(5) as workers:
        list(workers.map(add_item, range(100)))
    with orm.Session(engine) as session:
        assert session.scalar(sa.select(sa.func.count(Item.id))) == 100

    command.downgrade(alembic, "base")
    assert sa.inspect(engine).get_table_names() == ["alembic_version"]
