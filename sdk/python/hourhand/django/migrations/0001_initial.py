# pyright: basic
"""Creates the missing tables in SQL, because Django's fields lack the types that runners need."""

from typing import Any

from django.db import NotSupportedError, migrations, models

OUTBOX = {
    "postgresql": """seq bigint generated always as identity primary key, action varchar(16) not null default 'enqueue',
        job text not null, created_at timestamptz not null default clock_timestamp(),
        state smallint not null default 0, sent_at timestamptz, error text""",
    "mysql": """seq bigint not null auto_increment primary key, action varchar(16) not null default 'enqueue',
        job mediumtext not null, created_at timestamp(3) not null default current_timestamp(3),
        state smallint not null default 0, sent_at timestamp(3) null, error text""",
    "sqlite": """seq integer primary key autoincrement, action text not null default 'enqueue',
        job text not null, created_at text not null default (strftime('%Y-%m-%d %H:%M:%f', 'now')),
        state integer not null default 0, sent_at text, error text""",
}


def create(_: object, editor: Any) -> None:
    db = editor.connection
    if db.vendor not in OUTBOX:
        raise NotSupportedError(f"hourhand: expected PostgreSQL, MySQL or SQLite, got {db.vendor}")
    engine = " engine = InnoDB, character set = utf8mb4" if db.vendor == "mysql" else ""
    with db.cursor() as cursor:
        run, tables = cursor.execute, db.introspection.table_names(cursor)
        if "hourhand_outbox" not in tables:
            run(f"create table hourhand_outbox ({OUTBOX[db.vendor]}){engine}")
            run("create index hourhand_outbox_state on hourhand_outbox (state, seq)")
            run("create index hourhand_outbox_sent_at on hourhand_outbox (sent_at)")
        # A table that was made for version 0.3 lacks this column too.
        if all(column.name != "result" for column in db.introspection.get_table_description(cursor, "hourhand_outbox")):
            run(f"alter table hourhand_outbox add column result {'text' if db.vendor == 'sqlite' else 'varchar(16)'}")
        if "hourhand_received" not in tables:
            columns = "id varchar(64) not null primary key, received_ms bigint not null"
            run(f"create table hourhand_received ({columns}){engine}")
            run("create index hourhand_received_ms on hourhand_received (received_ms)")


RECEIVED = [("id", models.CharField(primary_key=True, max_length=64, serialize=False))]
MODELS = [
    migrations.CreateModel("Outbox", [("seq", models.BigIntegerField(primary_key=True, serialize=False))]),
    migrations.CreateModel("Received", [*RECEIVED, ("received_ms", models.BigIntegerField())]),
]


class Migration(migrations.Migration):
    operations = [
        migrations.SeparateDatabaseAndState(state_operations=MODELS),
        # The way back keeps the tables, which can hold unsent jobs.
        migrations.RunPython(create, migrations.RunPython.noop, atomic=False),
    ]
