"""Runs a statement on a connection of the application, whichever library it is from."""

import importlib
import inspect
import re
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

# The placeholder of each package. All others take %s. Django is listed because its cursors inherit from sqlite3's.
_PLACEHOLDERS = {"sqlite3": "?", "aiosqlite": "?", "asyncpg": "${}", "sqlalchemy": ":job{}", "django": "%s"}
# In turn: Django, aiosqlite, pg8000, mysql-connector, others. The `connection` of the first two is the raw one.
_CONNECTION_OF_CURSOR = ("db", "_conn", "_c", "_connection", "connection")
# The values of libpq's transaction status, and the bit of MySQL's server status.
_POSTGRES_IN_TRANSACTION = (2, 3)
_MYSQL_IN_TRANSACTION = 1


class Driver:
    def __init__(self, connection: Any) -> None:
        name = type(connection).__name__
        # A pool would insert on another connection, outside the transaction.
        if name.endswith(("Pool", "Engine")) or not (hasattr(connection, "execute") or hasattr(connection, "cursor")):
            raise TypeError(f"expected the connection, cursor or session of your transaction, got {name}")
        if hasattr(connection, "fetchone"):
            # An insert on the caller's cursor would end a loop over its rows.
            owners = (getattr(connection, name, None) for name in _CONNECTION_OF_CURSOR)
            connection = next((owner for owner in owners if hasattr(owner, "cursor")), connection)
        self._connection: Any = connection
        self._packages = [base.__module__.partition(".")[0] for base in inspect.getmro(connection.__class__)]
        self._package = next((package for package in self._packages if package in _PLACEHOLDERS), "")

    def is_of(self, dialects: str) -> bool:
        """`dialects` is a pattern for the names of databases and their packages."""
        db = self._connection.get_bind() if hasattr(self._connection, "get_bind") else self._connection
        name = db.dialect.name if self._package == "sqlalchemy" else getattr(db, "vendor", " ".join(self._packages))
        return bool(re.search(dialects, name.lower()))

    def commits_at_once(self, cursor: Any) -> bool:
        """Whether Django or SQLite would run the statement after this cursor's outside a transaction."""
        db = self._connection
        if self._package == "sqlalchemy" and cursor.connection.dialect.name == "sqlite":
            return Driver(cursor.connection.connection.driver_connection).commits_at_once(None)
        if "sqlite" in self._package:
            return (getattr(db, "autocommit", None) is True or db.isolation_level is None) and not db.in_transaction
        return self._package == "django" and db.get_autocommit()

    @staticmethod
    def row_count(cursor: Any) -> int:
        # asyncpg returns a text such as "INSERT 0 1".
        return int(cursor.split()[-1]) if isinstance(cursor, str) else cursor.rowcount

    def sqlalchemy_transaction(self) -> Any:
        """The open transaction of a session or connection of SQLAlchemy from 1.4 on. Otherwise None."""
        if self._package != "sqlalchemy":
            return None
        # A scoped session returns the real one.
        db: Any = self._connection() if callable(self._connection) else self._connection
        return db.get_transaction() if hasattr(db, "get_transaction") else None

    def is_in_transaction(self) -> bool:
        """False if the driver doesn't show it, or if the connection is closed or belongs to a pool of psycopg."""
        db = self._connection
        with suppress(Exception):
            if self._package == "asyncpg":
                return db.is_in_transaction()
            if hasattr(db, "info"):
                return db.info.transaction_status in _POSTGRES_IN_TRANSACTION and not getattr(db, "_pool", None)
            return bool(getattr(db, "in_transaction", False) or getattr(db, "server_status", 0) & _MYSQL_IN_TRANSACTION)
        return False

    def roll_back(self) -> object:
        """Returns an awaitable for an asynchronous connection."""
        return self._connection.execute("rollback") if self._package == "asyncpg" else self._connection.rollback()

    def execute(self, statement: str, *values: object, read: Callable[[Any], Any] = lambda _: None) -> Any:
        """The statement has `{}` for each value. Returns what `read` makes of the cursor."""
        if hasattr(self._connection, "execute"):
            return read(_at_once(self._connection.execute(*self._arguments(statement, values))))
        with closing(_at_once(self._connection.cursor())) as cursor:
            _at_once(cursor.execute(*self._arguments(statement, values)))
            return read(cursor)

    async def execute_async(self, statement: str, *values: object, read: Callable[[Any], Any] = lambda _: None) -> Any:
        if hasattr(self._connection, "execute"):
            return read(await _awaited(self._connection.execute(*self._arguments(statement, values))))
        cursor = await _awaited(self._connection.cursor())
        try:
            await _awaited(cursor.execute(*self._arguments(statement, values)))
            return read(cursor)
        finally:
            await _awaited(cursor.close())

    def _arguments(self, statement: str, values: tuple[object, ...]) -> tuple[object, ...]:
        marks = [_PLACEHOLDERS.get(self._package, "%s").format(index + 1) for index in range(len(values))]
        statement = statement.format(*marks)
        if self._package == "sqlalchemy":
            named = {mark[1:]: value for mark, value in zip(marks, values, strict=True)}
            return importlib.import_module("sqlalchemy").text(statement), named
        return (statement, *values) if self._package == "asyncpg" else (statement, values)


def _at_once(value: Any) -> Any:
    """An asynchronous driver has done nothing yet, so the row would be lost."""
    if not inspect.isawaitable(value):
        return value
    if inspect.iscoroutine(value):
        value.close()
    raise TypeError("expected a synchronous connection, got an asynchronous one: use AsyncOutbox or first_time_async")


async def _awaited(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value
