"""Replaces attributes of modules and types, and restores them before the snapshot, so that jobs don't pay for them."""

import gc
from collections.abc import Callable
from types import ClassMethodDescriptorType, MethodType, ModuleType
from typing import Any

ABSENT = object()
_originals: list[tuple[object, str, object, object]] = []


def assign(owner: object, name: str, value: object) -> None:
    """Like `setattr`, but also for types in C. A subclass in place of `datetime` would break checks of the type."""
    try:
        if value is ABSENT:
            delattr(owner, name)
        else:
            setattr(owner, name, value)
    except TypeError:
        gc.get_referents(vars(owner))[0][name] = value
        # This setter accepts such a type, and clears the interpreter's caches of its attributes.
        setter = vars(type)["__abstractmethods__"]
        setter.__set__(owner, ())
        setter.__delete__(owner)


def replace(owner: object, name: str, value: object) -> None:
    _originals.append((owner, name, vars(owner).get(name, ABSENT), value))
    assign(owner, name, value)


def wrap(owner: object, name: str, wrapper: Callable[..., Any]) -> None:
    """`wrapper` gets the original function, and then the arguments. Code that has kept it also calls it in jobs."""
    original: Any = vars(owner).get(name) or getattr(owner, name)
    is_of_class = type(original) in (classmethod, ClassMethodDescriptorType)
    real: Any = getattr(original, "__func__", original) if is_of_class else original

    def method(*arguments: Any, **named: Any) -> Any:
        return wrapper(real, *arguments, **named)

    wrapper.__name__ = method.__name__ = name
    if isinstance(owner, ModuleType):
        # Like a built-in, it doesn't become a method in a class.
        replace(owner, name, MethodType(wrapper, real))
    else:
        replace(owner, name, classmethod(method) if is_of_class else method)


def restore() -> None:
    """Leaves an attribute that other code has replaced since."""
    while _originals:
        owner, name, original, value = _originals.pop()
        if vars(owner).get(name, ABSENT) is value:
            assign(owner, name, original)
