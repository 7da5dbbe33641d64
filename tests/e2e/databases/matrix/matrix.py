"""Runs the cases of `matrix.rs`, like the guest `sql_matrix`."""

from datetime import UTC, date, datetime
from decimal import Decimal

from hourhand import SqlError, handler


def aware(text):
    time = datetime.fromisoformat(text)
    return time if time.tzinfo else time.replace(tzinfo=UTC)


def naive(text):
    return datetime.fromisoformat(text).replace(tzinfo=None)


TYPES = {"decimal": Decimal, "time": aware, "naive datetime": naive, "date": date.fromisoformat}


def run(db, case):
    convert = TYPES.get(case["kind"], lambda value: value)
    sent = [convert(value) for value in case["values"]]
    db.execute(case["statement"], *sent)
    if not case["read_back"]:
        return

    [read] = db.one(case["read_back"]).values()
    if convert(read) != sent[0]:
        raise ValueError(f"read {read!r}")


@handler
def python(cases, job):
    db = job.sql("shop")
    errors = []
    for case in cases:
        db.execute("savepoint a")
        try:
            run(db, case)
            errors.append(None)
        except (SqlError, ValueError) as error:
            db.execute("rollback to savepoint a")
            errors.append(str(error))
    return errors
