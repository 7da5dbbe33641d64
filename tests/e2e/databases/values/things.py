"""Serves the kind `sql_values` like the guest of that name."""

from collections.abc import Callable
from datetime import datetime
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from hourhand import Job, Json, SqlError, handler


class Mood(Enum):
    CALM = "calm"
    GLAD = "glad"


def same(got: object, expected: object) -> None:
    if repr(got) != repr(expected):
        raise ValueError(f"expected {expected!r}, got {got!r}")


def error_of(call: Callable[[], object]) -> Any:
    try:
        call()
    except (SqlError, TypeError, UnicodeError) as error:
        return error
    raise ValueError("no error")


@handler
def sql_values(asked: dict[str, Any], job: Job) -> object:
    db = job.sql(asked["database"])
    big = 2**63 - 1
    thing = {
        "id": 1,
        "amount": Decimal("123456789012345678901234567890.1234567"),
        "big": big,
        "uid": UUID("0b0e7c1c-5b1e-4c56-9d3a-7f1e2a3b4c5d"),
        "mood": Mood.GLAD,
        "doc": {"tags": [1, None]},
        "list": [1, None, big],
        "data": b"\1\0\xff",
        "note": "it's 🍵 $1 ?",
        "flag": True,
        "ratio": 0.1,
        "bare": Json([1, "a"]),
        "seen": datetime.fromisoformat("2026-12-25T02:00:00.123+08:00"),
    }
    insert = f"insert into things ({', '.join(thing)}) values ({', '.join(f'${n + 1}' for n in range(len(thing)))})"
    same(db.execute(insert, *thing.values()), 1)
    read = db.one("select * from things where id = $1", 1)
    differs = {
        "uid": str(thing["uid"]),
        "mood": "glad",
        "flag": asked["has_booleans"] or 1,
        "bare": [1, "a"],
        "seen": read["seen"],
    }
    same(read, thing | differs)
    same(db.optional("select * from things where mood = $1", Mood.CALM), None)
    same(db.query("select id from things union all select $1 order by 1", 2), [{"id": 1}, {"id": 2}])
    same(
        str(error_of(lambda: db.one("select 1 union all select 2"))),
        "expected one row, got 2: use query, or add LIMIT 1",
    )
    same(type(error_of(lambda: db.execute("select $1", object()))), TypeError)
    same(type(error_of(lambda: db.execute("select $1", "\ud800"))), UnicodeEncodeError)
    same(error_of(lambda: job.sql("other").execute("select 1")).refusal, "denied")
    twice = error_of(lambda: db.execute(insert, *thing.values()))
    returned = {name: read[name] for name in ("seen", "amount", "big")}
    return returned | {"sqlstate": twice.sqlstate, "code": twice.code, "constraint": twice.constraint}
