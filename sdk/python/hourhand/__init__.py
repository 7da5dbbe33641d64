"""Write job handlers for Hourhand. `hourhand.testing` runs them without a build.

from hourhand import Job, handler

@handler(timeout="3s")
def greet(person: dict[str, str], job: Job) -> str:
    job.log.info(f"attempt {job.attempt}")
    return f"hello, {person['name']}"
"""

from ._failures import Decode, Failure, Permanent, Refused, Retry, Snooze, StepFailed
from ._handler import handler
from ._job import Job, Priority
from ._log import Log, log
from ._sql import Database, Json, Row, Rows, SqlError
from ._state import State
from ._values import Duration, Event
from .http import HttpError, Response

__all__ = [
    "Database",
    "Decode",
    "Duration",
    "Event",
    "Failure",
    "HttpError",
    "Job",
    "Json",
    "Log",
    "Permanent",
    "Priority",
    "Refused",
    "Response",
    "Retry",
    "Row",
    "Rows",
    "Snooze",
    "SqlError",
    "State",
    "StepFailed",
    "handler",
    "log",
]
