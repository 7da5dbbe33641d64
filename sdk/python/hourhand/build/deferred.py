"""Makes `openai` and `anthropic` import each type on its first use. All types together don't fit into a module."""

import ast
import re

# By the path of a file, the modules whose import it defers.
_DEFERRED = {
    r"(anthropic|openai)/(resources|types)/.*__init__": r".*",
    r"(anthropic|openai)/resources/beta/(beta|bedrock/.*)": r".*",
    # Rare endpoints and WebSockets. A job would pay for the import of any other type.
    r"openai/resources/responses/responses": r"input_(items|tokens)|.*\.responses_(client|server)_event.*",
}
HEAD = """from __future__ import annotations
def __getattr__(name, origins=%r):
    from importlib import import_module, util
    if name in origins:
        return getattr(import_module(origins[name][0], __package__), origins[name][1])
    if util.find_spec("." + name, __package__):
        return import_module("." + name, __package__)
    return list(origins) if name == "__all__" else object.__getattribute__(import_module(__name__), name)
"""


def with_deferred_imports(path: str, source: bytes) -> bytes:
    for files, modules in _DEFERRED.items():
        if re.fullmatch(rf"/site-packages/{files}\.py", path):
            return _rewritten(source, modules)
    return source


def _rewritten(source: bytes, modules: str) -> bytes:
    tree = ast.parse(source)
    origins: dict[str, tuple[str, str]] = {}
    for node in list(tree.body):
        if isinstance(node, ast.ImportFrom) and node.level and node.module and re.fullmatch(modules, node.module):
            origins |= {each.asname or each.name: ("." * node.level + node.module, each.name) for each in node.names}
            tree.body.remove(node)
    for node in ast.walk(tree):
        if isinstance(node, ast.Name) and node.id in origins:
            node.id = f"__getattr__({node.id!r})"
    text = HEAD % origins + ast.unparse(tree).replace("from __future__ import annotations", "")
    return source if "*" in origins or b"__getattr__" in source else text.encode()
