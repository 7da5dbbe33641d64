"""Python's values as the host takes them. A value of the wrong type or range would stop the module without a word."""

import dataclasses
import json
import math
import re
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from itertools import accumulate
from typing import Any, NamedTuple, cast
from uuid import UUID

Duration = str | timedelta | float
"""A text such as "250ms" or "1m30s", a timedelta, or seconds."""

_UNITS_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_PART = re.compile("([0-9]+)(ms|s|m|h|d)")
DURATION = re.compile(f"({_PART.pattern})+")
_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
_MILLISECOND = timedelta(milliseconds=1)
# The runner keeps less of a message. This bounds the copy.
_MESSAGE_CHARACTERS_MAX = 8 << 10
# The parser would use up the module's stack before Python notices, and that ends the attempt.
_DEPTH_MAX = 500
_SECRET_MASK = b'"**********"'
_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NO_MARKS = bytes(set(range(256)) - set(b'[{]}"'))


class Event(NamedTuple):
    """The event that has ended a wait for several names."""

    name: str
    payload: Any
    """`True` if the event has no payload."""


def text(what: str, value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{what}: expected a str, got {type(value).__name__}")
    # Raises for a lone surrogate.
    return value if type(value) is str and value.isascii() else value.encode().decode()


def id_text(what: str, value: object) -> str:
    """An id, which may be given as a whole number."""
    return str(value) if type(value) is int else text(what, value)


def printable(value: object) -> str:
    """Any value as a text for people."""
    return str(value).encode(errors="backslashreplace").decode()


def message(value: object) -> str:
    return printable(value)[:_MESSAGE_CHARACTERS_MAX]


def whole(what: str, value: object, least: int, most: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"{what}: expected an int, got {type(value).__name__}")
    if not least <= value <= most:
        raise ValueError(f"{what}: expected {least} to {most}, got {value}")
    return value


def duration_ms(what: str, value: object) -> int:
    """Rounded up, so that a job never comes early. A negative duration is 0."""
    if isinstance(value, str) and DURATION.fullmatch(value.strip()):
        ms = sum(int(count) * _UNITS_MS[unit] for count, unit in _PART.findall(value))
    elif isinstance(value, timedelta):
        ms = -(value // -_MILLISECOND)
    elif isinstance(value, int | float) and not isinstance(value, bool) and math.isfinite(value):
        ms = math.ceil(round(value * 1000, 3))
    else:
        error = ValueError if isinstance(value, str | float) else TypeError
        raise error(f'{what}: expected a text such as "3s" (ms, s, m, h, d), a timedelta or seconds, got {value!r}')
    return min(max(ms, 0), 2**64 - 1)


def instant_ms(what: str, value: object) -> int:
    if not isinstance(value, datetime):
        raise TypeError(f"{what}: expected a datetime, got {type(value).__name__}")
    if value.utcoffset() is None:
        raise ValueError(f"{what}: expected a datetime with a time zone, got {value}. Add tzinfo=timezone.utc")
    return duration_ms(what, value - _EPOCH)


def deadline_text(value: object) -> str:
    """The value of the metadata `hourhand.deadline`."""
    if isinstance(value, datetime):
        return f"@{instant_ms('deadline', value)}"
    if isinstance(value, int | float) and value > 1e9:
        raise ValueError(f"deadline: expected a duration, or a time as a datetime, got {value}")
    return str(duration_ms("deadline, unless a datetime", value))


def instant(ms: int) -> datetime:
    return _EPOCH + ms * _MILLISECOND


def _plain(value: Any) -> object:
    name = type(value).__name__
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, Decimal | UUID):
        if isinstance(value, Decimal) and not value.is_finite():
            raise ValueError(f"JSON has no {value}")
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if not isinstance(value, type):
        if dataclasses.is_dataclass(value):
            return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
        # The models of pydantic 2 and 1.
        if hasattr(value, "model_dump"):
            return value.model_dump(mode="json", by_alias=True)
        if hasattr(value, "parse_obj"):
            return _of_pydantic_1(value)
    raise TypeError(f"JSON has no {name}: convert it to a dict, a list, a str or a number")


def _of_pydantic_1(model: Any) -> object:
    def encoder(value: object) -> object:
        """The model's own would turn a Decimal into a float."""
        is_exact = isinstance(value, Decimal) and Decimal not in model.__config__.json_encoders
        return _plain(value) if is_exact else model.__json_encoder__(value)

    return json.loads(model.json(by_alias=True, encoder=encoder))


def _no_constant(name: str) -> object:
    raise ValueError(f"JSON has no {name}")


_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_plain).encode
_decode = json.JSONDecoder(parse_constant=_no_constant).decode


def to_json(value: object) -> bytes:
    # For a lone surrogate, Python's escape is also that of JSON.
    return _encode(value).encode(errors="backslashreplace")


def _depth(data: bytes) -> int:
    marks = data.replace(b"\\\\", b"").replace(b'\\"', b"").translate(_STEPS, _NO_MARKS)
    outside_of_strings = b"".join(marks.replace(b'""', b"").split(b'"')[::2])
    return max(accumulate(memoryview(outside_of_strings).cast("b")), default=0)


def from_json(data: bytes) -> Any:
    if data.count(b"[") + data.count(b"{") > _DEPTH_MAX and (depth := _depth(data)) > _DEPTH_MAX:
        raise ValueError(f"expected at most {_DEPTH_MAX} levels of nesting, got {depth}")
    return _decode(data.decode())


def to_bytes(value: Any) -> bytes:
    """A payload or a result: None is empty, bytes stay as they are, and all else is JSON."""
    if value is None:
        return b""
    return bytes(value) if type(value) is memoryview or isinstance(value, bytes | bytearray) else to_json(value)


def payload_bytes(value: Any) -> bytes:
    """A result may hide a secret of pydantic. In a payload, the job would get the mask in its place."""
    data = to_bytes(value)
    if _SECRET_MASK in data and _has_secret(value):
        raise TypeError("payload: expected plain data, got a secret of pydantic: pass its name, or get_secret_value()")
    return data


def _has_secret(value: Any) -> bool:
    if hasattr(value, "get_secret_value"):
        return True
    if isinstance(value, dict):
        return any(map(_has_secret, cast(dict[object, object], value).values()))
    if isinstance(value, list | tuple):
        return any(map(_has_secret, cast(list[object], value)))
    return any(map(_has_secret, getattr(value, "__dict__", {}).values())) if _is_record(value) else False


def _is_record(value: object) -> bool:
    return dataclasses.is_dataclass(value) or hasattr(value, "parse_obj")
