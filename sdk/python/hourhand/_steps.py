"""Runs a new step, or returns the stored end of an earlier one. The host enforces the other rules."""

import json
from collections.abc import Callable, Sequence
from decimal import Decimal
from math import isfinite
from typing import Any

from . import _host, _unawaited
from ._failures import Permanent, StepFailed
from ._log import end_line, log
from ._values import Event, from_json, message, text, to_json

ASYNC_RULE = "steps run one at a time, outside of asyncio: write the handler with def, and pass async def to job.step"
key: str | None = None
_restored = json.JSONDecoder(object_hook=lambda it: Decimal(it["$decimal"]) if "$decimal" in it else it).decode


def prepared(name: str) -> str:
    """Checks the name before a call of the host, which may end the attempt."""
    end_line()
    if _unawaited.loops and key is None and any(loop.is_running() for loop in _unawaited.loops):
        _host.steps.fail(_host.types.Failure_Permanent(message(f'"{name}": {ASYNC_RULE}')))
    return text("name", name)


def step(name: str, function: Callable[[], object], catch: bool, deadline_ms: int) -> Any:
    global key
    if not callable(function):
        raise TypeError(f'step "{name}": expected a function, got {type(function).__name__}. Put lambda: before it')
    begun = _host.steps.begin(prepared(name), bool(catch))
    if type(begun) is _host.steps.Begun_Value:
        return decoded(name, begun.value, _restored)
    if type(begun) is _host.steps.Begun_Failed:
        reason, refused = _host.steps.caught()
        raise StepFailed(begun.value, step=name, reason=reason, refused=refused)
    from . import _runtime

    key = begun.value
    try:
        value = _written(_runtime.finished(function, deadline_ms), catch)
    except BaseException as error:
        return _host.steps.fail(_runtime.failure_of(error))
    _host.steps.end(value)


def wait(name: str, timeout_ms: int) -> Any:
    value = _host.steps.wait(prepared(name), timeout_ms)
    return None if value is None else decoded(name, value)


def wait_any(names: Sequence[str], timeout_ms: int) -> Event | None:
    received = _host.steps.wait_any([prepared(name) for name in names], timeout_ms)
    if received is None:
        return None

    name, value = received
    return Event(name, decoded(name, value))


def _written(value: object, catch: bool) -> str:
    try:
        return to_json(_storable(value)).decode()
    except Exception as error:
        if not catch:
            raise
        # The work has succeeded, so no undo may run. The host refuses text that is not JSON, and no step catches that.
        log.error(str(error))
        return f"cannot store it: {error}"


def _storable(value: Any, depth: int = 0) -> object:
    """Refuses all that would come back as another type, such as a tuple or a subclass. SQL rows need `Decimal`."""
    cls = value.__class__
    if value is None or cls in (str, int, bool, Decimal) or cls is float and isfinite(value):
        return {"$decimal": str(value)} if cls is Decimal else value
    if cls is list and depth < 100:
        return [_storable(item, depth + 1) for item in value]
    if cls is dict and depth < 100:
        return {_storable_key(key): _storable(item, depth + 1) for key, item in value.items()}
    expected = "None, bool, str, finite numbers, and up to 100 levels of list, and of dict with str keys"
    raise Permanent(f"a step's value is stored as JSON: expected {expected}, got {cls.__name__}. Convert it")


def _storable_key(key: object) -> str:
    if type(key) is str and key != "$decimal":
        return key

    expected = 'str keys other than "$decimal"'
    found = f"dict with the {type(key).__name__} key {key!r:.100}"
    raise Permanent(f"a step's value is stored as JSON: expected {expected}, got {found}. Convert the key")


def decoded(name: str, value: str, read: Callable[[str], object] = lambda value: from_json(value.encode())) -> Any:
    try:
        return read(value)
    except (TypeError, ValueError, ArithmeticError) as error:
        _host.steps.fail(_host.types.Failure_Decode(message(f'the stored value of "{name}" cannot be read: {error}')))
