"""The only code in the engine: it holds the standard library, and starts the code at the head of a bundle.

Any change of this file makes each machine build and compile a new engine.
"""

# The modules `wit_world` and `componentize_py_types` exist only in the engine.
# pyright: basic, reportMissingImports=false

import importlib
import marshal
import os
import sys
import zlib
from collections.abc import Callable
from typing import Any

from componentize_py_types import Err

LEFT_OUT = "__pycache__ curses ensurepip idlelib pydoc_data test tkinter turtle.py turtledemo venv".split()
# Nearly every handler needs these, so no build has to import them.
PRELOADED = "datetime decimal importlib.machinery importlib.util json logging pathlib random urllib.parse uuid"
INTERFACES = "crypto environment host http jobs requests sql state steps types"


def standard_library() -> dict[str, bytes]:
    """The compressed bytecode of each module, by the path of its source. The source would add 3 MB to each module."""
    bytecode = {}
    for directory, directories, names in os.walk("/python"):
        directories[:] = [name for name in directories if name not in LEFT_OUT and not name.startswith("config-")]
        for path in (f"{directory}/{name}" for name in names if name.endswith(".py") and name not in LEFT_OUT):
            with open(path, "rb") as file:
                bytecode[path] = zlib.compress(marshal.dumps(compile(file.read(), path, "exec", dont_inherit=True)))
    return bytecode


class WitWorld:
    def prepare(self, bundle: bytes) -> bytes:
        end = 4 + int.from_bytes(bundle[:4], "little")
        boot: dict[str, Any] = {"__name__": "_hourhand_boot"}
        try:
            exec(compile(bundle[4:end], "<hourhand>", "exec"), boot)
            return boot["boot"](sys.modules[__name__], memoryview(bundle)[end:])
        except Err:
            raise
        except BaseException as error:
            raise Err(f"the engine could not start the bundle: {error!r}") from None


class Handler:
    # The bundle sets it.
    handle: Callable[[Any], bytes]


sys.dont_write_bytecode = True
BYTECODE = standard_library()
for name in PRELOADED.split() + [f"wit_world.imports.{name}" for name in INTERFACES.split()]:
    importlib.import_module(name)
