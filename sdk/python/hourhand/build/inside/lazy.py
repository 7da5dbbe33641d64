"""Runs the imports that packages put off until a call. One that can't work then fails the build."""

import ast
import dis
import inspect
import linecache
from types import FunctionType, ModuleType
from typing import Any

from .boot import PACKAGES, Use

# The first use of `client.responses` imports for seconds, so the build tries each `x.y()` on these classes.
CLIENTS = {"anthropic": "Anthropic", "openai": "OpenAI"}


def is_trial(use: Use) -> bool:
    """Whether jobs must run the imports of this call themselves: an import may depend on what the job did before."""
    _, module, member, _ = use
    return member.endswith("()") and module.partition(".")[0] not in CLIENTS


def follow(value: Any, names: list[str]) -> None:
    """Follows an expression such as `Client.().chat` from its module. A class stands for its instances."""
    for name in names:
        if isinstance(value, ModuleType):
            value = getattr(value, name, None)
        elif name == "()":
            _run_imports(value.__init__ if isinstance(value, type) else value)
        else:
            value = inspect.getattr_static(value, name, None)
            if type(value).__name__.endswith("property"):
                getter = getattr(value, "fget", None) or value.func
                value = eval(str(getter.__annotations__.get("return")), _run_imports(getter))


def _run_imports(function: object) -> dict[str, Any]:
    """Runs the imports that each call reaches. Returns the names that the function then has."""
    if type(function) is not FunctionType or not function.__code__.co_filename.startswith(PACKAGES):
        return {}
    scope = dict(function.__globals__)
    if dis.opmap["IMPORT_NAME"] in function.__code__.co_code[::2]:
        # `inspect.getsource` would look at the file of each loaded module.
        lines = linecache.getlines(function.__code__.co_filename)[function.__code__.co_firstlineno - 1 :]
        source = "".join(inspect.getblock(lines))
        tree: Any = ast.parse(f"if 1:\n{source}").body[0] if source[0].isspace() else ast.parse(source)
        for node in tree.body[0].body:
            if any(isinstance(each, ast.Return) for each in ast.walk(node)):
                break
            if isinstance(node, ast.Try) and all(isinstance(each.body[-1], ast.Raise) for each in node.handlers):
                node = node.body[0]
            if isinstance(node, ast.Import | ast.ImportFrom):
                exec(compile(ast.Module([node], []), function.__code__.co_filename, "exec"), scope)
    return scope
