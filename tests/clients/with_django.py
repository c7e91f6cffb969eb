"""Runs Django's migrations, its ORM and its test runner on the empty database in DATABASE_URL."""

import os
import pathlib
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest import TestCase
from urllib.parse import parse_qsl, unquote, urlsplit

import django
from django import test
from django.conf import settings
from django.core.management import call_command
from django.db import IntegrityError, connection, models, transaction
from django.test.runner import DiscoverRunner

url = urlsplit(os.environ["DATABASE_URL"])
database = {
    "ENGINE": "django.db.backends.postgresql",
    "HOST": url.hostname,
    "PORT": url.port,
    "NAME": url.path[1:],
    "USER": url.username,
    "PASSWORD": unquote(url.password or ""),
    "OPTIONS": dict(parse_qsl(url.query)),
}
# makemigrations writes into the application's package, so the package is a temporary one.
project = tempfile.TemporaryDirectory()
pathlib.Path(project.name, "shop").mkdir()
pathlib.Path(project.name, "shop/models.py").touch()
sys.path.append(project.name)
settings.configure(
    DATABASES={"default": database},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "shop"],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
)
django.setup()


class Item(models.Model):
    name = models.TextField(unique=True)
    owner = models.IntegerField()
    stock = models.IntegerField(default=0)

    class Meta:
        app_label = "shop"


class InATransaction(test.TestCase):
    def test_the_database_is_a_new_one(self) -> None:
        Item.objects.create(name="pen", owner=0)
        self.assertEqual([item.name for item in Item.objects.iterator()], ["pen"])


class WithCommits(test.TransactionTestCase):
    def test_an_iterator_outlives_its_transaction(self) -> None:
        Item.objects.bulk_create(Item(name=str(n), owner=n) for n in range(10))
        self.assertEqual([item.owner for item in Item.objects.order_by("id").iterator(chunk_size=3)], list(range(10)))


def serve(me: int) -> None:
    with closing(connection), connection.cursor() as cursor:
        # Multi-tenant applications choose a schema for each connection.
        cursor.execute(f"create schema tenant{me} create view tenant as select {me}; set search_path = tenant{me}, public")
        names = [f"item {me} {n}" for n in range(30)]
        mine = Item.objects.filter(owner=me).order_by("name")
        Item.objects.bulk_create(Item(id=1000 + 100 * me + n, name=name, owner=me) for n, name in enumerate(names))

        # Outside a transaction, the iterator is a WITH HOLD cursor. Other transactions run between its batches.
        seen = []
        for item in mine.iterator(chunk_size=4):
            seen.append(item.name)
            with transaction.atomic():
                counter = Item.objects.select_for_update().get(name="counter")
                counter.stock += 1
                counter.save()
            assert cursor.execute("select * from tenant").fetchall() == [(me,)]
        assert sorted(seen) == sorted(names)

        with transaction.atomic():
            added = Item.objects.create(name=f"last {me}", owner=me)
            with TestCase().assertRaises(IntegrityError), transaction.atomic():
                mine.delete()
                Item.objects.create(name="counter", owner=me)
        assert mine.count() == 31 and mine.last() == added


call_command("makemigrations", "shop", verbosity=0)
call_command("migrate", verbosity=0)
call_command("migrate", check_unapplied=True, verbosity=0)
Item.objects.create(name="counter", owner=-1)
with ThreadPoolExecutor(6) as threads:
    list(threads.map(serve, range(6)))
assert Item.objects.get(name="counter").stock == 180

# The runner creates a database, copies it for each process, and drops them all. Postgres copies and drops only unused databases.
assert DiscoverRunner(parallel=2, interactive=False, verbosity=0).run_tests(["__main__"]) == 0
with connection.cursor() as cursor:
    cursor.execute("select datname from pg_database where starts_with(datname, 'test_' || current_database())")
    assert cursor.fetchall() == []
assert Item.objects.count() == 187
project.cleanup()
