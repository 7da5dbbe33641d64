"""The settings of a handler, checked, in the form that declares them to the runner.

The checks of `cron`, `tz` and `http` are rough. The runner has the exact rules.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, TypedDict

from ._values import Duration, duration_ms, text, whole

NAME = "[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}"
NAME_RULE = "1 to 128 characters of A-Z a-z 0-9 _ . -, the first a letter, a digit or _"
DAY_MS = 86_400_000

_Check = Callable[[str, Any], object]


class Settings(TypedDict, total=False):
    """What `@handler(...)` takes. The manifest can override these. `http` to `enqueue` only narrow what it grants."""

    kind: str
    """The kind of its jobs. By default, the function's name."""
    alias: str
    """The old name of a renamed kind. Its jobs keep that name in the store, including new ones."""
    payload: Callable[[Any], object] | type
    """`bytes`, a model of pydantic, or a function that takes the JSON value and returns the handler's argument."""
    timeout: Duration
    """The time for an attempt, from 1 ms to 24 h. By default, 30 s."""
    max_attempts: int
    """From 1 to 1000. By default, 5."""
    backoff: str
    """By default "exp(15s, 1h)". Also "exp(15s, 1h, 10%)" with a jitter, "fixed(30s)" or "none"."""
    sql: str
    """The most access that it wants to its databases: "read", "autocommit" or "write"."""
    keep_results: bool
    """Keeps results over 4 KiB."""
    steps: bool
    """Allows `job.step`, `job.sleep`, `job.wait_for` and `job.call`."""
    memory: str
    """The memory of a job, such as "256MiB"."""
    http: list[str]
    """The targets of its requests, such as "https://*.example.com"."""
    env: list[str]
    secrets: list[str]
    state: bool
    enqueue: list[str]
    """The kinds that it enqueues, such as "report_*"."""
    cron: str
    """A schedule: "0 2 * * *", "@daily" or "@every 30s"."""
    tz: str
    """The time zone of `cron`. By default, UTC."""


def _matching(pattern: str, expected: str) -> _Check:
    def check(name: str, value: Any) -> str:
        if not re.fullmatch(pattern, text(name, value)):
            raise ValueError(f"{name}: expected {expected}, got {value!r}")
        return value

    return check


def _each(check: _Check) -> _Check:
    def check_all(name: str, values: Any) -> list[object]:
        if type(values) not in (list, tuple):
            raise TypeError(f"{name}: expected a list, got {values!r}")
        return [check(name, value) for value in values]

    return check_all


def _flag(name: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise TypeError(f"{name}: expected True or False, got {value!r}")
    return value


def _timeout(name: str, value: object) -> int:
    ms = duration_ms(name, value)
    if not 1 <= ms <= DAY_MS:
        raise ValueError(f"{name}: expected 1ms to 24h, got {value!r}. A number counts seconds")
    return ms


def _memory(name: str, value: object) -> int:
    size = re.fullmatch("([0-9]+) *([KMG])iB", text(name, value))
    count = int(size[1]) << {"K": 10, "M": 20, "G": 30}[size[2]] if size else 0
    if not 64 << 10 <= count <= 4 << 30:
        raise ValueError(f'{name}: expected a size from 64KiB to 4GiB, such as "256MiB", got {value!r}')
    return count


def _backoff(name: str, value: object) -> dict[str, float]:
    compact = re.sub(r"\s*([(),%])\s*", r"\1", text(name, value).strip())
    if compact == "none":
        return {"base_ms": 0, "max_ms": 0, "jitter": 0.0}
    form = re.fullmatch(r"exp\((\w+),(\w+)(?:,([0-9]+)%)?\)|fixed\((\w+)\)", compact)
    if not form:
        raise ValueError(
            f'{name}: expected "exp(15s, 1h)" (first and longest wait), "exp(15s, 1h, 10%)" (with jitter), '
            f'"fixed(30s)" or "none", got {value!r}'
        )
    first, longest = duration_ms(name, form[1] or form[4]), duration_ms(name, form[2] or form[4])
    if not first <= longest <= 366 * DAY_MS:
        raise ValueError(f"{name}: expected the first wait, then a longest wait of at most 366d, got {value!r}")
    return {"base_ms": first, "max_ms": longest, "jitter": whole("jitter of backoff", int(form[3] or 20), 0, 100) / 100}


_name = _matching(NAME, NAME_RULE)
_CHECKS: dict[str, _Check] = {
    "kind": _name,
    "alias": _name,
    "timeout": _timeout,
    "max_attempts": lambda name, value: whole(name, value, 1, 1000),
    "backoff": _backoff,
    "keep_results": _flag,
    "steps": _flag,
    "memory": _memory,
    "http": _each(_matching(r"https?://[A-Za-z0-9._:*\[\]-]+", 'scheme, host and port, as in "https://*.example.com"')),
    "env": _each(_name),
    "secrets": _each(_name),
    "state": _flag,
    "sql": _matching("read|autocommit|write", '"read", "autocommit" or "write"'),
    "enqueue": _each(_matching(rf"{NAME}\*?|\*", 'a kind, or the beginning of kinds as in "report_*"')),
    "cron": _matching(r"([ -~]*[@(]|every )[ -~]+| *([!-~]+ +){4,7}[!-~]+ *", '"0 2 * * *", "@every 30s" or the like'),
    "tz": _matching("[A-Za-z0-9/_+-]+", 'a time zone such as "Europe/Berlin"'),
}
_DECLARED_AS = {"timeout": "timeout_ms", "memory": "memory_bytes"}


def declaration(settings: Mapping[str, object]) -> dict[str, object]:
    """Holds only the settings that were given. The error names all that is wrong."""
    declared: dict[str, object] = {}
    wrong: list[str] = []
    for name, value in settings.items():
        if name not in _CHECKS:
            wrong.append(f"unknown setting {name}: expected payload, {', '.join(_CHECKS)}")
            continue
        try:
            declared[_DECLARED_AS.get(name, name)] = _CHECKS[name](name, value)
        except (TypeError, ValueError) as error:
            wrong.append(str(error))
    if "tz" in settings and "cron" not in settings:
        wrong.append("tz is the time zone of cron, which is not set")
    if "alias" in settings and settings["alias"] == settings.get("kind"):
        wrong.append("alias is the old name of a renamed kind, so it must differ from the kind")
    if wrong:
        raise ValueError("; ".join(wrong))
    return declared
