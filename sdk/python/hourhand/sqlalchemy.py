"""Hourhand's tables for SQLAlchemy 2, so that Alembic creates and keeps them."""

from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql
from sqlalchemy.ext.compiler import compiles

_MYSQL: Any = dict(mysql_engine="InnoDB", mysql_charset="utf8mb4", mariadb_engine="InnoDB", mariadb_charset="utf8mb4")
_NOW = {"postgresql": "clock_timestamp()", "sqlite": "(strftime('%Y-%m-%d %H:%M:%f', 'now'))"}


class _Now(sa.ColumnElement[Any]):
    inherit_cache = True


compiles(_Now)(lambda _, compiler, **__: _NOW.get(compiler.dialect.name, "current_timestamp(3)"))  # pyright: ignore


def outbox_table(metadata: sa.MetaData) -> sa.Table:
    """Adds `hourhand_outbox` to the metadata."""
    seq, state = (each.with_variant(sa.Integer(), "sqlite") for each in (sa.BigInteger(), sa.SmallInteger()))
    word, time = (each.with_variant(sa.Text(), "sqlite") for each in (sa.String(16), sa.DateTime(timezone=True)))
    time = time.with_variant(mysql.TIMESTAMP(fsp=3), "mysql", "mariadb")
    return sa.Table(
        "hourhand_outbox",
        metadata,
        sa.Column("seq", seq, sa.Identity(always=True), primary_key=True),
        sa.Column("action", word, nullable=False, server_default="enqueue"),
        sa.Column("job", sa.Text().with_variant(mysql.MEDIUMTEXT(), "mysql", "mariadb"), nullable=False),
        sa.Column("created_at", time, nullable=False, server_default=_Now()),
        sa.Column("state", state, nullable=False, server_default=sa.text("0")),
        sa.Column("sent_at", time),
        sa.Column("error", sa.Text()),
        sa.Column("result", word),
        sa.Index("hourhand_outbox_state", "state", "seq"),
        sa.Index("hourhand_outbox_sent_at", "sent_at"),
        sqlite_autoincrement=True,
        **_MYSQL,
    )


def received_table(metadata: sa.MetaData) -> sa.Table:
    """Adds `hourhand_received`, which `first_time` writes, to the metadata."""
    id, ms = sa.Column("id", sa.String(64), primary_key=True), sa.Column("received_ms", sa.BigInteger(), nullable=False)
    return sa.Table("hourhand_received", metadata, id, ms, sa.Index("hourhand_received_ms", ms), **_MYSQL)


def receipts_table(metadata: sa.MetaData) -> sa.Table:
    """Adds `hourhand_receipts`, which handlers with SQL need, to the metadata."""
    time = sa.DateTime(timezone=True).with_variant(sa.Text(), "sqlite").with_variant(sa.TIMESTAMP(), "mysql", "mariadb")
    return sa.Table(
        "hourhand_receipts",
        metadata,
        sa.Column("job_key", sa.LargeBinary().with_variant(sa.BINARY(32), "mysql", "mariadb"), primary_key=True),
        sa.Column("job", sa.Text(), nullable=False),
        sa.Column("outcome", sa.LargeBinary().with_variant(mysql.LONGBLOB(), "mysql", "mariadb")),
        sa.Column("written_at", time, nullable=False, server_default=sa.func.now()),
        sa.Index("hourhand_receipts_written_at", "written_at"),
        **_MYSQL,
    )
