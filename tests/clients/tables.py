"""Compares the tables of Django's migration and of Alembic with the runner's, and tries `first_time` on them.

tables.py HOURHAND URL, with the URL of an empty database.
"""

import asyncio
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from threading import Barrier
from typing import Any

import django
import pymysql
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata, produce_migrations, render_python_code
from alembic.migration import MigrationContext
from alembic.operations import Operations
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from hourhand.client import Outbox
from hourhand.receiver import ReceivedJob
from hourhand.sqlalchemy import outbox_table, receipts_table, received_table
from hourhand.testing import outbox_jobs
from sqlalchemy.dialects import mysql
from sqlalchemy.orm import Session

dialect, _, rest = sys.argv[2].partition(":")
scheme, backend = {
    "postgres": ("postgresql+psycopg:", "postgresql"),
    "mysql": ("mysql+pymysql:", "mysql"),
    "sqlite": ("sqlite:///", "sqlite3"),
}[dialect]
engine = sa.create_engine(
    scheme + rest, poolclass=sa.NullPool, connect_args={"timeout": 600} if dialect == "sqlite" else {}
)
url, metadata = engine.url, sa.MetaData()
for add in (outbox_table, received_table, receipts_table):
    add(metadata)
pymysql.install_as_MySQLdb()
login = {"NAME": url.database, "USER": url.username, "PASSWORD": url.password, "HOST": url.host, "PORT": url.port}
settings.configure(
    INSTALLED_APPS=["hourhand.django"], DATABASES={"default": {"ENGINE": f"django.db.backends.{backend}", **login}}
)
django.setup()


def sql(statements: str) -> None:
    with engine.begin() as db:
        for statement in filter(str.strip, statements.split(";")):
            db.execute(sa.text(statement))


def shape() -> set[str]:
    """Each column, key and index, as the database describes it."""
    found, inspector = set(), sa.inspect(engine)
    for table in metadata.tables:
        key = inspector.get_pk_constraint(table)["constrained_columns"]
        columns = inspector.get_columns(table)
        # SQLite calls the keys of the other tables nullable.
        columns[0]["nullable"] &= table == "hourhand_received"
        found |= {f"{table} {part}".lower() for part in (key, *enumerate(columns), *inspector.get_indexes(table))}
    return found


def check_alembic(expected: set[str]) -> None:
    with engine.begin() as db:
        context = MigrationContext.configure(db)
        for change in compare_metadata(context, metadata):
            # SQLite allows null in a primary key that is no integer.
            assert (dialect, change[0][0]) == ("sqlite", "modify_nullable") and change[0][3] == "job_key"
        metadata.drop_all(db)
        steps: Any = produce_migrations(context, metadata).upgrade_ops
        code = render_python_code(steps, migration_context=context)
        exec(f"if True:\n    {code}", {"sa": sa, "mysql": mysql, "op": Operations(context)})
        assert not (changes := compare_metadata(context, metadata)), changes
    assert not (difference := shape() ^ expected), difference


def check_django(expected: set[str]) -> None:
    sql("drop table hourhand_outbox; drop table hourhand_received")
    call_command("migrate")
    assert not (difference := shape() ^ expected), difference
    call_command("makemigrations", "--check", "--dry-run")
    # A table of version 0.3 keeps its rows.
    Outbox(connection).enqueue("a", "🕐")
    call_command("migrate", "hourhand", "zero")
    sql("alter table hourhand_outbox drop column result")
    call_command("migrate")
    assert shape() == expected and [each.payload for each in outbox_jobs(connection)] == ["🕐"]
    for _ in range(2):
        with transaction.atomic():
            assert job("django").first_time(connection) and not job("django").first_time(connection.cursor())
        # As TransactionTestCase does.
        call_command("flush", interactive=False, reset_sequences=False)
        assert not outbox_jobs(connection)
    at_once = engine.execution_options(isolation_level="AUTOCOMMIT")
    for db in (connection, connection.connection, at_once.connect(), Session(at_once)):
        try:
            job("autocommit").first_time(db)
        except RuntimeError:
            continue
        raise AssertionError(f"{db} has no transaction")
    with engine.begin() as db:
        assert job("autocommit").first_time(db)


def job(id: str) -> ReceivedJob:
    return ReceivedJob(kind="a", id=id, queue="a", webhook_id=id)


def check_first_time(id: str, connect: Callable[[], Any]) -> None:
    with closing(connect()) as db:
        assert asyncio.run(job(id).first_time_async(db))
        db.rollback()
    together = Barrier(4)

    def race(_: int) -> bool:
        with closing(connect()) as db:
            together.wait(600)
            is_first = job(id).first_time(db)
            Outbox(db).enqueue("after_a_repeat_too")
            db.commit()
            return is_first

    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(race, range(4))) == [False, False, False, True], id


def plain_connection() -> object:
    pooled = engine.raw_connection()
    pooled.detach()
    return pooled.dbapi_connection


for name in ("outbox", "received", "receipts"):
    sql(subprocess.check_output([sys.argv[1], "database", "schema", dialect, "--table", name], text=True))
of_the_runner = shape()
check_alembic(of_the_runner)
check_django(of_the_runner)
check_first_time("plain", plain_connection)
check_first_time("connection", engine.connect)
check_first_time("session", lambda: Session(engine))
