"""Follows the imports of a project, to find its files and what it uses from elsewhere."""

import ast
import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from . import BuildError
from .inside.boot import Use
from .inside.lazy import CLIENTS
from .inside.refusals import check

DATA_DIRECTORIES = ("templates", "data")
TESTS = re.compile(r"tests?|test_.*\.py|.*_test\.py|conftest\.py")
KEYS = re.compile(r".*\.(env|jks|key|p12|pfx)")
DATABASES = re.compile(r".*(\.db|\.sqlite3?|-journal|-shm|-wal)")


class Project:
    def __init__(self, root: Path, module: str) -> None:
        self.root = root
        self.files: dict[str, bytes] = {}
        """The contents by the path in the module."""
        self.imported: list[str] = []
        """The files that an import statement reaches. The other files of their packages are only packed."""
        self.uses: list[Use] = []
        self._chains: set[str] = set()
        self._left_out: dict[str, str] = {}
        """The reasons by the path."""
        if not all(part.isidentifier() for part in module.split(".")) or not self._source(module):
            raise BuildError(f"expected a module of the project, got {module!r}: there is no such .py file in {root}")
        self._follow(module)
        for place in (use[0] for use in self.uses if use[1:3] == ("atexit", "register")):
            print(f"warning: {place} uses atexit, whose hooks never run. Call them inside a handler", file=sys.stderr)
        for package in sorted(CLIENTS.keys() & {use[1] for use in self.uses}):
            self.uses += [(module, package, f"{CLIENTS[package]}.{chain}", True) for chain in sorted(self._chains)]
        for directory in sorted({root, *((root / path[1:]).parent for path in self.files)}):
            for file in self._walk(directory, lambda path: True, DATA_DIRECTORIES):
                self._add_data(file)
        for path, why in self._left_out.items():
            # An import statement reaches through any link.
            if not any(f"{file}/".startswith(f"{path}/") for file in self.imported):
                print(f"{path[1:]} is left out, because {why}", file=sys.stderr)

    def _source(self, module: str) -> Path | None:
        stem = self.root.joinpath(*module.split("."))
        return next((file for file in (stem / "__init__.py", Path(f"{stem}.py")) if file.is_file()), None)

    def _path(self, file: Path) -> str:
        return f"/{file.relative_to(self.root)}"

    def _follow(self, module: str) -> bool:
        """Adds a module and the packages above it. Returns whether it is the project's."""
        parts = module.split(".")
        files = [file for end in range(len(parts)) if (file := self._source(".".join(parts[: end + 1])))]
        for file in files:
            path = self._path(file)
            if parts[0] in sys.stdlib_module_names:
                raise BuildError(f"{path[1:]} hides the module {parts[0]} of the standard library: rename it")
            if path not in self.imported:
                self.imported.append(path)
                self.files[path] = file.read_bytes()
                if file.name == "__init__.py":
                    self._add_package(file.parent)
                self._scan(path)
        return bool(files)

    def _add_package(self, directory: Path) -> None:
        def is_code(path: Path) -> bool:
            return (path.suffix == ".py" or path.is_dir()) and not TESTS.fullmatch(path.name)

        for file in self._walk(directory, is_code, os.listdir(directory)):
            self.files.setdefault(self._path(file), file.read_bytes())

    def _add_data(self, file: Path) -> None:
        path, content = self._path(file), file.read_bytes()
        names = (file.name, file.resolve().name)
        if any(map(KEYS.fullmatch, names)) or b"PRIVATE KEY-----" in content:
            self._left_out[path] = "it looks like a key: use job.secret instead"
        elif any(map(DATABASES.fullmatch, names)) or content.startswith(b"SQLite format 3\0"):
            self._left_out[path] = "it looks like a database: use job.sql instead"
        else:
            self.files[path] = content

    def _walk(self, directory: Path, is_wanted: Callable[[Path], bool], names: Iterable[str]) -> Iterator[Path]:
        """The files at and below these names of a directory, without hidden ones."""
        homes = (self.root.resolve(), directory.resolve())
        waiting = [(directory / name, [homes[1]]) for name in sorted(names)]
        for path, above in waiting:
            if path.name.startswith((".", "__pycache__")) or not is_wanted(path):
                continue
            if path.is_symlink() and (target := _forbidden_target(path, homes, above)):
                self._left_out[self._path(path)] = f"it is a link to {target}: replace it with a copy, or remove it"
            elif path.is_dir():
                chain = [*above, path.resolve()]
                waiting += [(child, chain) for child in sorted(path.iterdir())]
            elif path.is_file():
                yield path

    def _scan(self, path: str) -> None:
        name = path[1:]
        try:
            nodes = list(_nodes(ast.parse(self.files[path], name), False))
        except (SyntaxError, ValueError) as error:
            import traceback

            raise BuildError(f"{name} has a syntax error:\n{''.join(traceback.format_exception_only(error))}") from None
        bound: dict[str, tuple[str, str]] = {}
        for node, optional in nodes:
            for variable, module, member in _imports(node, name.split("/")[:-1]):
                if self._follow(f"{module}.{member}" if member else module) or self._is_namespace(module):
                    continue
                self.uses.append((f"{name}:{getattr(node, 'lineno', 0)}", module, member, optional))
                if not optional:
                    _refuse(self.uses[-1])
                    # `import a.b` binds `a`.
                    is_parent = not member and module.startswith(f"{variable}.")
                    bound[variable] = (variable if is_parent else module, member)
        for node, _ in nodes:
            if isinstance(node, ast.Attribute):
                variable, _, rest = _dotted(node).partition(".")
                if variable and variable in bound:
                    module, member = bound[variable]
                    self.uses.append((f"{name}:{node.lineno}", module, f"{member}.{rest}".lstrip("."), True))
                    _refuse(self.uses[-1])
        for line, (variable, *rest), optional in _calls(nodes):
            self._chains.update(".".join(rest[start:]) for start in range(len(rest) - 2))
            if variable and variable in bound:
                module, member = bound[variable]
                self.uses.append((f"{name}:{line}", module, ".".join([member, *rest]).lstrip("."), optional))

    def _is_namespace(self, module: str) -> bool:
        return any(path.startswith(f"/{module.partition('.')[0]}/") for path in self.imported)


def _refuse(use: Use) -> None:
    place, module, member, _ = use
    if reason := check(f"{module}.{member}"):
        raise BuildError(f"{place}: {reason}")


def _forbidden_target(link: Path, homes: Iterable[Path], above: list[Path]) -> str | None:
    """Describes the target of a link that the build doesn't follow."""
    if not link.exists():
        return "nothing"
    target = link.resolve()
    inside = [target.relative_to(home) for home in homes if target.is_relative_to(home)]
    if not inside:
        return "a place outside the project"
    if any(part.startswith(".") for part in inside[-1].parts):
        return "a hidden file or directory"
    return "a directory above it" if any(parent.is_relative_to(target) for parent in above) else None


def _nodes(node: ast.AST, optional: bool) -> Iterator[tuple[ast.AST, bool]]:
    """The nodes that can run in a job, each with whether an import there may fail."""
    yield node, optional
    children = list(ast.iter_child_nodes(node))
    if isinstance(node, ast.If):
        test = ast.unparse(node.test)
        if test.endswith(("TYPE_CHECKING", "__name__ == '__main__'")) and not test.startswith("not "):
            children = node.orelse
        optional = optional or "version_info" in test or "platform" in test
    elif isinstance(node, ast.Try):
        caught = " ".join(ast.unparse(handler.type) for handler in node.handlers if handler.type)
        optional = optional or "ImportError" in caught or "ModuleNotFoundError" in caught
    for child in children:
        yield from _nodes(child, optional)


def _calls(nodes: list[tuple[ast.AST, bool]]) -> Iterator[tuple[int, list[str], bool]]:
    """Each call, with its line and whether it may fail. After `c = Client()`, `c.send()` is `Client.().send.()`."""
    assigned: dict[ast.AST, str] = {}
    values: dict[str, set[str]] = {}  # By the name of a variable. An unknown value is "".
    guarded: set[ast.AST] = set()
    for node, _ in nodes:
        match node:
            case ast.Assign():
                assigned[node.targets[0]] = _dotted(node.value)
            case ast.arg(arg=name) | ast.Name(id=name, ctx=ast.Store()):
                values.setdefault(name, set()).add(assigned.get(node, ""))
            case _:
                if node not in guarded and _is_guard(node):
                    guarded.update(ast.walk(node))
    for node, optional in nodes:
        if isinstance(node, ast.Call):
            variable, *rest = _dotted(node).split(".")
            candidates = sorted(values.get(variable, [variable]))
            for value in candidates:
                yield node.lineno, value.split(".") + rest, optional or node in guarded or len(candidates) > 1


def _is_guard(node: ast.AST) -> bool:
    """Whether a job may skip a call within this node, or go on after its failure."""
    if isinstance(node, ast.With):
        return any(_dotted(item.context_expr).endswith("suppress.()") for item in node.items)
    return isinstance(node, ast.If | ast.IfExp | ast.BoolOp | ast.Match | ast.Try)


def _imports(node: ast.AST, package: list[str]) -> Iterator[tuple[str, str, str]]:
    """For each name that a node imports: the variable, the module, and the member or ""."""
    match node:
        case ast.Import():
            yield from ((alias.asname or alias.name.partition(".")[0], alias.name, "") for alias in node.names)
        case ast.ImportFrom():
            base = package[: len(package) + 1 - node.level] if node.level else []
            module = ".".join(base + ([node.module] if node.module else []))
            yield from ((alias.asname or alias.name, module, alias.name) for alias in node.names if module)
        case ast.Call(args=[ast.Constant(value=str(name))]) if _dotted(node.func).endswith("import_module"):
            yield from [] if name.startswith(".") else [("", name, "")]
        case _:
            pass


def _dotted(node: ast.AST) -> str:
    if isinstance(node, ast.Attribute):
        return f"{_dotted(node.value)}.{node.attr}"
    if isinstance(node, ast.Call):
        return f"{_dotted(node.func)}.()"
    return node.id if isinstance(node, ast.Name) else ""
