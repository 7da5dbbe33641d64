"""Statements to the databases that the manifest grants. Values travel beside a statement, never in its text."""

import json
import math
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import date, datetime, time, timezone
from decimal import Decimal
from enum import Enum
from typing import Any, cast
from uuid import UUID

from . import _host
from ._failures import Reason, refused
from ._values import from_json, text, to_json

Row = dict[str, Any]


class SqlError(Exception):
    """The server rejected a statement, or Hourhand refused it."""

    def __init__(
        self,
        message: str,
        *,
        sqlstate: str | None = None,
        code: int | None = None,
        constraint: str | None = None,
        refusal: Reason | None = None,
    ) -> None:
        super().__init__(message)
        self.sqlstate = sqlstate
        self.code = code
        """The number of the error in MySQL or SQLite."""
        self.constraint = constraint
        self.refusal: Reason | None = refusal
        """Set if Hourhand refused the statement."""


@dataclass
class Json:
    """A parameter that is sent as JSON, also if it is a list, a string or None."""

    value: object


@dataclass
class Rows:
    """The whole answer to a statement. A column is its name and its type."""

    columns: list[tuple[str, str]]
    rows: list[Row]
    changed: int
    last_id: int | None


@dataclass
class Database:
    """One of the databases that the manifest grants."""

    name: str

    def execute(self, statement: str, *parameters: object) -> int:
        """How many rows its INSERT, UPDATE, DELETE or MERGE matched."""
        return self._send(statement, parameters).changed

    def query(self, statement: str, *parameters: object) -> list[Row]:
        """All its rows."""
        return self.run(statement, *parameters).rows

    def one(self, statement: str, *parameters: object) -> Row:
        """Its only row."""
        row = self.optional(statement, *parameters)
        if row is None:
            raise SqlError("expected one row, got none: use optional if there may be none")
        return row

    def optional(self, statement: str, *parameters: object) -> Row | None:
        """Its row, if it has one."""
        rows = self.query(statement, *parameters)
        if len(rows) > 1:
            raise SqlError(f"expected one row, got {len(rows)}: use query, or add LIMIT 1")
        return rows[0] if rows else None

    def run(self, statement: str, *parameters: object) -> Rows:
        """The whole answer."""
        answer = self._send(statement, parameters)
        columns, values = answer.columns, iter(answer.values)
        count = len(answer.values) // max(len(columns), 1)
        rows = [{name: _from_value(next(values), type_name) for name, type_name in columns} for _ in range(count)]
        if rows and len(rows[0]) < len(columns):
            names = [name for name, _ in columns]
            raise SqlError(f'column "{max(names, key=names.count)}" is there twice: rename one with AS')
        return Rows(columns, rows, answer.changed, answer.last_id)

    def _send(self, statement: str, parameters: tuple[object, ...]) -> _host.Sql.Rows:
        # TestHost shows decimals and the elements of lists as texts.
        convert = to_value if isinstance(cast(object, _host.sql), _host.Sql) else _to_typed_value
        sent = [convert(parameter, number) for number, parameter in enumerate(parameters, 1)]
        try:
            return _host.sql.run(text("database", self.name), text("statement", statement), sent)
        except _host.Err as error:
            raise _to_error(error.value) from None


def _to_error(cause: _host.Sql.Error_Refused | _host.Sql.Error_Failed) -> SqlError:
    if isinstance(cause, _host.sql.Error_Refused):
        return SqlError(cause.value.value, refusal=refused(cause.value).reason)
    failed = cause.value
    code = f", code {failed.code}" if failed.code else ""
    message = f"{failed.message} (SQLSTATE {failed.sqlstate}{code})"
    return SqlError(message, sqlstate=failed.sqlstate, code=failed.code or None, constraint=failed.constraint_name)


def _to_typed_value(value: object, number: int) -> _host.SqlValue:
    """Like to_value, but decimals, long integers and the elements of a list keep their types, as JSON."""
    if isinstance(value, Enum):
        return _to_typed_value(value.value, number)
    plain = to_value(value, number)

    if isinstance(plain, _host.sql.Value_Text) and _is_finite_number(value):
        digits = plain.value
        is_integer = "." not in digits and -(2**63) <= int(digits) < 2**63
        return _host.sql.Value_Integer(int(digits)) if is_integer else _host.sql.Value_Json(digits)

    if isinstance(plain, _host.sql.Value_Texts):
        items = [item.value if isinstance(item, Enum) else item for item in cast(Iterable[object], value)]
        if any(isinstance(item, int | float | Decimal) for item in items):
            return _to_typed_list(items, plain)

    return plain


def _to_typed_list(items: list[object], texts: _host.Sql.Value_Texts) -> _host.SqlValue:
    elements: list[str] = []
    for item, item_text in zip(items, texts.value, strict=True):
        if item_text is None or not isinstance(item, int | float | Decimal):
            elements.append(json.dumps(item_text, ensure_ascii=False))
        elif _is_finite_number(item):
            elements.append(item_text)
        else:
            return texts
    return _host.sql.Value_Json(f"[{','.join(elements)}]")


def _is_finite_number(value: object) -> bool:
    if isinstance(value, Decimal):
        return value.is_finite()
    return isinstance(value, int) or (isinstance(value, float) and math.isfinite(value))


def to_value(value: object, number: int) -> _host.SqlValue:
    match value:
        case None:
            return _host.sql.Value_Null()
        case Enum():
            return to_value(value.value, number)
        case bool():
            return _host.sql.Value_Boolean(value)
        case int():
            return _host.sql.Value_Integer(value) if -(2**63) <= value < 2**63 else _host.sql.Value_Text(str(value))
        case float():
            return _host.sql.Value_Real(value)
        case str() | UUID():
            return _host.sql.Value_Text(text(f"parameter {number}", str(value)))
        case Decimal():
            return _host.sql.Value_Text(format(value, "f"))
        case datetime() if value.utcoffset() is not None:
            return _host.sql.Value_Text(value.astimezone(timezone.utc).isoformat().replace("+00:00", "Z"))
        case date() | time():
            return _host.sql.Value_Text(str(value))
        case bytes() | bytearray() | memoryview():
            return _host.sql.Value_Bytes(bytes(cast(bytes, value)))
        case Json():
            return _host.sql.Value_Json(to_json(value.value).decode())
        case dict():
            return _host.sql.Value_Json(to_json(cast(object, value)).decode())
        case list() | tuple() | set() | frozenset():
            items = list(cast(Iterable[object], value))
            elements = [to_value(item, number) for item in items]
            nested = (_host.sql.Value_Bytes, _host.sql.Value_Json, _host.sql.Value_Texts)
            if any(isinstance(element, nested) for element in elements):
                return _host.sql.Value_Json(to_json(items).decode())
            return _host.sql.Value_Texts([_to_element(element) for element in elements])
        case _:
            raise TypeError(f"parameter {number}: cannot send a {type(value).__name__}: pass its text, or a dict")


def _to_element(value: _host.SqlValue) -> str | None:
    if isinstance(value, _host.sql.Value_Null):
        return None
    return json.dumps(value.value) if isinstance(value, _host.sql.Value_Boolean) else str(value.value)


def _from_value(value: _host.SqlValue, type_name: str) -> object:
    match value:
        case _host.sql.Value_Null():
            return None
        case _host.sql.Value_Json():
            return _from_json(value.value)
        case _host.sql.Value_Text() if type_name.startswith(("numeric", "decimal")) and not type_name.endswith("]"):
            try:
                return Decimal(value.value)
            except ArithmeticError:
                # In SQLite, any column can hold any text.
                return value.value
        case _host.sql.Value_Texts():
            return [None if item is None else _from_element(item, type_name) for item in value.value]
        case _:
            return value.value


def _from_element(text: str, type_name: str) -> object:
    match type_name.removesuffix("[]"):
        case "int2" | "int4" | "int8":
            return int(text)
        case "float4" | "float8":
            return float(text)
        case "numeric":
            return Decimal(text)
        case "bool":
            return text.startswith("t")
        case "json" | "jsonb":
            return _from_json(text)
        case _:
            return text


def _from_json(text: str) -> object:
    try:
        return from_json(text.encode())
    except ValueError as error:
        raise SqlError(f"cannot read a column of JSON: {error}. Select it as text") from None
