"""The command. It runs in the directory of the project."""

import marshal
import sys
import zlib
from pathlib import Path

from . import BuildError, engine, packages
from .inside.boot import MARSHAL_VERSION, REQUEST, Use, pack
from .inside.lazy import is_trial
from .project import Project


def build(module: str, target: str) -> None:
    project = Project(Path.cwd(), module)
    installed = packages.installed()
    required = packages.required(Path("requirements.txt"), installed)
    if "componentize-py" not in installed:
        raise BuildError("componentize-py is not installed: install the package hourhand with its extra [build]")
    with engine.using_cache():
        wasm = engine.find_or_build(packages.version(installed["componentize-py"]))
        # The library goes first and alone, so that only one process compiles a new engine to machine code.
        bundle = packages.archives([packages.library()], wasm) + packages.archives(required, wasm)
        own = {path: zlib.compress(content) for path, content in project.files.items()}

        def snapshot(uses: list[Use]) -> None:
            request = marshal.dumps((module, project.imported, uses), MARSHAL_VERSION)
            engine.snapshot(wasm, [*bundle, pack(own | {REQUEST: request})], target)

        try:
            snapshot(project.uses)
        except engine.BuildAgain:
            snapshot([use for use in project.uses if not is_trial(use)])


def main() -> int:
    if len(sys.argv) != 3 or sys.argv[1].startswith("-"):
        print("usage: python -m hourhand.build MODULE TARGET.wasm", file=sys.stderr)
        return 2
    try:
        build(sys.argv[1].removesuffix(".py"), sys.argv[2])
    except (BuildError, OSError) as error:
        print(f"error: {error}".rstrip(), file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
