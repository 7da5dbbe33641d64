"""Rolls back the transactions that a function leaves open, so that no later job continues them."""

import sys
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache
from importlib import import_module
from typing import Any
from weakref import WeakSet

from ..client._driver import Driver

Awaited = Callable[[Any], Any]
"""Returns the value, after waiting for it if it is awaitable."""

_RECORD = "select 1 from hourhand_received where id = {}"


class Transactions:
    """Knows the sessions of SQLAlchemy that the function has used, and the connections that it gave to `first_time`."""

    def __init__(self, owns_session: Callable[[bool], bool]) -> None:
        self._owns_session = owns_session
        self._sessions: dict[Any, Any] = {}
        """By their open transaction."""
        self._writing_sessions: WeakSet[Any] = WeakSet()
        self._flushed_sessions: WeakSet[Any] = WeakSet()
        self._recording_transactions: list[Any] = []
        self._recording_drivers: list[tuple[Driver, str, bool]] = []
        if "sqlalchemy.orm" in sys.modules:
            _follow_sessions()

    def session_began(self, session: Any, transaction: Any) -> None:
        module = sys.modules.get("sqlalchemy.ext.asyncio")
        async_session = module and module.async_session(session)
        if transaction.parent is None and self._owns_session(async_session is not None):
            self._sessions[transaction] = async_session or session

    def session_ended(self, session: Any, transaction: Any) -> None:
        self._sessions.pop(transaction, None)
        if transaction.parent is None:
            self._writing_sessions.discard(session)
            self._flushed_sessions.discard(session)

    def session_writes(self, session: Any) -> None:
        self._writing_sessions.add(session)

    def session_flushed(self, session: Any) -> None:
        self._flushed_sessions.add(session)

    def recorded(self, driver: Driver, webhook_id: str, is_async: bool) -> None:
        """Notes that `first_time` has inserted its row."""
        if transaction := driver.sqlalchemy_transaction():
            self._recording_transactions.append(transaction)
        else:
            self._recording_drivers.append((driver, webhook_id, is_async))

    def has_recorded(self) -> bool:
        return bool(self._recording_transactions or self._recording_drivers)

    def has_uncommitted_record(self) -> bool:
        return any(transaction.is_active for transaction in self._recording_transactions)

    def are_open(self) -> bool:
        return bool(self._open_sessions()) or self.may_have_changes()

    def may_have_changes(self) -> bool:
        has_written = any(session.in_transaction() for session in self._writing_sessions)
        has_driver = any(driver.is_in_transaction() for driver, *_ in self._recording_drivers)
        return has_written or has_driver or self.has_uncommitted_objects() or self.has_uncommitted_record()

    def has_uncommitted_objects(self) -> bool:
        """Unlike a statement, which may only read or match no row, a changed object is certain to need a commit."""
        for session in self._open_sessions():
            has_flushed = getattr(session, "sync_session", session) in self._flushed_sessions
            if has_flushed or session.new or session.deleted or any(map(session.is_modified, session.dirty)):
                return True
        return False

    def _open_sessions(self) -> list[Any]:
        """Other code may have ended a transaction, and begun its own."""
        return [session for begun, session in self._sessions.items() if begun.session.get_transaction() is begun]

    def roll_back(self, awaited: Awaited, has_failed: bool) -> None:
        for session in self._open_sessions():
            awaited(session.rollback())

        for transaction in self._recording_transactions:
            if transaction.is_active:
                awaited(transaction.rollback())

        for driver, webhook_id, is_async in self._recording_drivers:
            if has_failed and _is_still_open(driver, webhook_id, is_async, awaited):
                awaited(driver.roll_back())


def _is_still_open(driver: Driver, webhook_id: str, is_async: bool, awaited: Awaited) -> bool:
    """A pool may have given the connection to other code since. That code's transaction doesn't see the job's row."""
    if not driver.is_in_transaction():
        return False

    execute = driver.execute_async if is_async else driver.execute
    try:
        rows = awaited(execute(_RECORD, webhook_id, read=_rows))
        return bool(awaited(rows))
    except Exception:
        # PostgreSQL takes no statement in a transaction that has failed.
        return True


def _rows(cursor: Any) -> object:
    """The rows or their number. An asynchronous cursor returns an awaitable."""
    return Driver.row_count(cursor) if isinstance(cursor, str) else cursor.fetchall()


current_transactions: ContextVar[Transactions] = ContextVar("hourhand.transactions")


@cache
def _follow_sessions() -> None:
    def began(session: Any, transaction: Any) -> None:
        if transactions := current_transactions.get(None):
            transactions.session_began(session, transaction)

    def ended(session: object, transaction: object) -> None:
        if transactions := current_transactions.get(None):
            transactions.session_ended(session, transaction)

    def flushed(session: object, _: object) -> None:
        if transactions := current_transactions.get(None):
            transactions.session_flushed(session)

    def executes(state: Any) -> None:
        if not state.is_select and (transactions := current_transactions.get(None)):
            transactions.session_writes(state.session)

    event = import_module("sqlalchemy.event")
    session_class = import_module("sqlalchemy.orm").Session
    # Versions before 1.4 lack this, and an event below.
    if not hasattr(session_class, "get_transaction"):
        return

    event.listen(session_class, "after_transaction_create", began)
    event.listen(session_class, "after_transaction_end", ended)
    event.listen(session_class, "after_flush", flushed)
    event.listen(session_class, "do_orm_execute", executes)


def close_connections_of_thread() -> None:
    """The end of a thread neither closes Django's connections, nor returns peewee's to their pool."""
    django_db = sys.modules.get("django.db")
    if django_db and import_module("django.conf").settings.configured:
        django_db.connections.close_all()

    if peewee := sys.modules.get("peewee"):
        for database in _databases_of(peewee.Model):
            # Without `thread_safe`, all threads share one connection. A proxy lacks it until it is initialized.
            if getattr(database, "thread_safe", False) and not database.is_closed():
                database.close()


def _databases_of(model: Any) -> set[Any]:
    databases: set[Any] = set()
    for child in model.__subclasses__():
        databases |= {child._meta.database, *_databases_of(child)}
    return databases
