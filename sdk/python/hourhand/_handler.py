"""`@handler`: makes a function the handler of a kind of job."""

import dataclasses
import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar, overload

from ._settings import Settings, declaration
from ._steps import ASYNC_RULE
from ._values import from_json

if TYPE_CHECKING:
    from typing_extensions import Unpack

F = TypeVar("F", bound=Callable[..., object])


@dataclasses.dataclass
class Handler:
    kind: str
    function: Callable[..., object]
    declared: dict[str, object]
    parse: Callable[[bytes], object] | None
    """None if the function takes no payload."""
    takes_job: bool


# Two may have the same kind, as in the tests of two modules. The build refuses that.
handlers: list[Handler] = []


@overload
def handler(function: F, /) -> F: ...
@overload
def handler(**settings: "Unpack[Settings]") -> Callable[[F], F]: ...
def handler(function: Any = None, /, **settings: Any) -> Any:
    """Makes a function the handler of a kind of job, and returns it unchanged.

    The function takes `(payload, job)`, `(payload)`, `(job)` or nothing. The payload is read as JSON, and an empty one
    is `None`. What it returns is the job's result: `None` is no result, bytes stay as they are, and all else is JSON.
    """

    def register(function: F) -> F:
        if not callable(function):
            raise TypeError(f'@handler: expected a function, got {function!r}. To name the kind, write kind="..."')
        name = getattr(function, "__name__", repr(function))
        try:
            handlers.append(_checked(function, {"kind": name, **settings}))
        except ValueError as error:
            raise ValueError(f"handler {name}: {error}") from None
        return function

    return register if function is None else register(function)


def _checked(function: Callable[..., object], settings: dict[str, Any]) -> Handler:
    parser = settings.pop("payload", None)
    declared = declaration(settings)
    if inspect.iscoroutinefunction(inspect.unwrap(function, stop=inspect.iscoroutinefunction)):
        if declared.get("steps"):
            raise ValueError(ASYNC_RULE)
        __import__("asyncio")  # During the build, and not in each job.
    return inspected(settings["kind"], function, parser, declared)


def inspected(kind: str, function: Callable[..., object], parser: object, declared: dict[str, object]) -> Handler:
    """Finds out which arguments the function takes."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise ValueError("expected a function that returns its result, got one with yield")
    # A decorator may supply arguments of its own, so what counts is the outermost function.
    signature = inspect.signature(function, follow_wrapped=False)
    if any(parameter.kind is parameter.VAR_POSITIONAL for parameter in signature.parameters.values()):
        signature = inspect.signature(function)
    names = list(signature.parameters)
    # A second parameter with a default keeps it, unless it is for the job.
    counts = (2, 1, 0) if "job" in names else (1, 2, 0)
    count = next((count for count in counts if _takes(signature, count)), None)
    if count is None or (count == 2 and names[0] == "job"):
        raise ValueError(f"expected the parameters (payload, job), (payload), (job) or none, got ({', '.join(names)})")
    takes_payload = count > 0 and names[0] != "job"
    if parser is not None and not takes_payload:
        raise ValueError("payload is set, but the function has no parameter for it")
    parse = _parse_with(parser) if takes_payload else None
    return Handler(kind, function, declared, parse, takes_job=count > takes_payload)


def _takes(signature: inspect.Signature, count: int) -> bool:
    try:
        signature.bind(*range(count))
    except TypeError:
        return False
    return True


def _json(data: bytes) -> Any:
    try:
        return from_json(data) if data else None
    except ValueError as error:
        raise ValueError(f"it is no JSON: {error}") from None


def _parse_with(parser: Any) -> Callable[[bytes], object]:
    if parser is None:
        return _json
    if parser is bytes:
        return bytes
    parse = getattr(parser, "model_validate", None) or getattr(parser, "parse_obj", parser)
    # Such a class would take the whole value as its first field, or convert it without a check.
    if not callable(parse) or dataclasses.is_dataclass(parse) or parse in (str, int, float, bool, list, dict):
        raise ValueError(
            "payload: expected bytes, a model of pydantic, or a function that checks the JSON value, got "
            f"{getattr(parser, '__name__', parser)!r}. For a dataclass, write payload=lambda value: Order(**value)"
        )
    if getattr(parser, "model_config", {}).get("strict"):
        # Only from JSON does a strict model take a text for a UUID, a Decimal or a time.
        return lambda data: parser.model_validate_json(data or b"null")
    return lambda data: parse(_json(data))
