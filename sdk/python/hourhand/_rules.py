"""The runner's rules for a new job, for the fakes and the clients. Each function raises `ValueError`."""

import re
from collections.abc import Callable, Mapping
from datetime import date

from ._settings import DAY_MS, NAME, NAME_RULE

DELAY_MS_MAX = 36525 * DAY_MS
DEADLINE_RULE = "deadline: expected later than the job's due time"
EVENT_BYTES_MAX = 60 << 10
EVENT_ID_BYTES_MAX = 100
ID_BYTES_MAX = 200
STEP_NAME = "1 to 100 bytes, no control characters, no white space at either end, and no @ in an event's"
_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f]")
_KEYS = {"hourhand.ordering_key", "hourhand.limit_key", "hourhand.after_batch"}
_RUNNERS_OWN = ("depth", "parent", "receipt", "outbox_row")
_TIME = (
    r"(?ai)\d{4}-\d\d-\d\d[T ]([01]\d|2[0-3]):[0-5]\d(:[0-5]\d(\.\d{1,9})?)?"
    r"(Z|[+-][01]\d(:?[0-5]\d)?)(\[[\w/+-]+\])?"
)


def _is_ms(text: str) -> bool:
    return bool(re.fullmatch("[0-9]{1,19}", text))


def _is_time(text: str) -> bool:
    try:
        return bool(re.fullmatch(_TIME, text) and date.fromisoformat(text[:10]))
    except ValueError:
        return False


def is_step_name(name: str, of_event: bool = True) -> bool:
    is_plain = name == name.strip() and not _CONTROL.search(name)
    return is_plain and 1 <= len(name.encode()) <= 100 and not (of_event and "@" in name)


_VALUES: dict[str, tuple[Callable[[str], bool], str]] = {
    "id_until": (lambda text: text in ("started", "ended") or _is_ms(text), "started, ended or milliseconds"),
    "expires_in": (lambda text: _is_ms(text) and int(text) <= DELAY_MS_MAX, "milliseconds, at most 100 years"),
    "deadline": (
        lambda text: _is_ms(text.removeprefix("@")) and (text[0] == "@" or int(text) <= DELAY_MS_MAX),
        "milliseconds, at most 100 years, or @ and milliseconds since 1970",
    ),
    "event": (is_step_name, STEP_NAME),
    "on_conflict": (
        lambda text: text in ("keep", "reject", "replace", "reschedule"),
        "keep, reject, replace or reschedule",
    ),
    "at_latest": (_is_ms, "milliseconds"),
    "scheduled_for": (_is_time, "a time such as 2026-12-01T09:00:00Z"),
}


def require(holds: object, message: str) -> None:
    if not holds:
        raise ValueError(message)


def check_text(what: str, value: str, most: int) -> None:
    holds = 1 <= len(value.encode()) <= most and not _CONTROL.search(value)
    require(holds, f"invalid {what} {value!r}: expected 1 to {most} bytes without control characters")


def check_name(name: str) -> None:
    require(re.fullmatch(NAME, name), f"invalid name {name!r}: expected {NAME_RULE}")


def check_kind(kind: str) -> None:
    check_name(kind)
    require(not kind.endswith(".-"), f"invalid kind {kind}: no kind ends with .-")


def check_id(id: str, what: str = "id", bytes_max: int = ID_BYTES_MAX) -> None:
    check_text(what, id, bytes_max)
    require(id == id.strip(), f"invalid {what} {id!r}: expected no white space at either end")


def check_due(ahead_ms: int) -> None:
    require(ahead_ms <= DELAY_MS_MAX, "due time: expected at most 100 years ahead")


def meets_deadline(meta: Mapping[str, str], ahead_ms: int, now_ms: int = 0) -> bool:
    """Whether the job doesn't wait until its deadline. Without `now_ms`, only a duration is compared."""
    text = meta.get("hourhand.deadline")
    if text and text[0] == "@":
        return not now_ms or ahead_ms <= 0 or now_ms + ahead_ms < int(text[1:])
    return not text or ahead_ms < int(text)


def check_limits(attempts: int | None, timeout_ms: int | None) -> None:
    require(attempts is None or 1 <= attempts <= 1000, f"max_attempts of {attempts}: expected 1 to 1000")
    require(timeout_ms is None or 1 <= timeout_ms <= DAY_MS, f"timeout of {timeout_ms} ms: expected 1 ms to 24 h")


def check_contents(payload: bytes, meta: Mapping[str, str], inherited: Mapping[str, str]) -> None:
    """`meta` also holds keys and batches. `inherited` is the metadata of the job that enqueues."""
    require(len(payload) <= 1 << 20, f"payload of {len(payload)} bytes: expected at most 1 MiB")
    size = sum(len((key + value).encode()) for key, value in meta.items())
    require(size <= 4096, f"meta of {size} bytes: expected at most 4096")
    require("" not in meta, "empty meta key: expected a name before the value")
    for key, value in meta.items() - inherited.items():
        name = key.removeprefix("hourhand.")
        if name == key:
            continue
        if name in ("ordering_key", "limit_key"):
            check_text(name, value, 200)
        elif name in ("batch", "after_batch"):
            check_text(name, value, 194)
            rule = "expected no quotes, no backslashes, and no white space at either end"
            require(value == value.strip() and not {'"', "\\"} & set(value), f"invalid {name} {value!r}: {rule}")
        elif name == "to":
            check_id(value)
            require(len(payload) <= EVENT_BYTES_MAX, f"event of {len(payload)} bytes: expected at most 60 KiB")
        elif name == "event_id":
            check_id(value, name, EVENT_ID_BYTES_MAX)
            is_event = "hourhand.to" in meta and "hourhand.event" in meta
            require(is_event, f"{key}: expected hourhand.to and hourhand.event beside it")
        elif name in _VALUES:
            holds, expected = _VALUES[name]
            require(holds(value), f"{key}: expected {expected}, got {value!r}")
        else:
            require(name in _RUNNERS_OWN, f'{key}: keys that begin with "hourhand." are reserved: choose another key')
    require(len(_KEYS & set(meta)) < 2, "ordering key, limit key and after_batch: expected one of them, got more")
    if after := meta.get("hourhand.after_batch"):
        require(after != meta.get("hourhand.batch"), "a job cannot come after its own batch")
        require(not payload, "payload of a job that comes after a batch: expected none")
