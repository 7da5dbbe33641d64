"""Imports the handlers before the snapshot, and gives each job what the snapshot can't hold."""

import gc
import importlib
import os
import random
import re
import sys
import traceback
import warnings
import weakref
from itertools import filterfalse
from types import ModuleType
from typing import Any

from . import crypto, files, fork, heap, lazy, linux, local_time, patches, refusals, shortcuts
from .boot import BUILD_AGAIN, PACKAGES, WITHOUT_PACKAGE, Store, Use, is_project_file, used_package
from .early_reads import EarlyReads, NeedsJob
from .refusal_log import refusal_log
from .warm import WarmUp, is_watched

# Modules that a loaded module imports on its first use, which would be in each job.
LATE_IMPORTS = {
    "asyncio": "hourhand._loop",
    "anyio": "anyio._backends._asyncio",
    "anthropic": "opentelemetry.propagate",
    "httpx2": "encodings.idna",
    "requests": "encodings.idna netrc",
    "urllib3": "encodings.idna",
    "zoneinfo": "importlib.resources.readers tzdata.zoneinfo",
    "datetime": "_strptime",
    "traceback": "_suggestions unicodedata",
    "httpx": "encodings.idna",
    "stripe": "stripe._object_classes stripe._telemetry_id",
}


def prepare(engine: Any, store: Store, request: tuple[str, list[str], list[Use]]) -> bytes:
    module, imported, uses = request
    imports: Any = importlib.import_module("wit_world.imports")
    gc.disable()
    files.install(store)
    refusals.install()
    refusal_log.project_imports = {name.partition(".")[0] for _, name, _, _ in uses}
    generators = track_generators()
    generators.add(vars(random)["_inst"])
    fork.install(store)
    linux.install()
    local_time.install()
    reads = EarlyReads(generators)
    place = entry = f"{module.replace('.', '/')}.py"
    try:
        runtime: Any = importlib.import_module("hourhand._runtime")
        runtime.connect(imports)
        runtime._host.refusal = refusal_log.add
        sys.__dict__.update(__stdout__=sys.stdout, __stderr__=sys.stderr)
        others = (
            crypto.PATCHES | shortcuts.PATCHES | {"tempfile": files.of_tempfile, "subprocess": refusals.of_subprocess}
        )
        importlib.import_module("hourhand.http.adapters").install(others)
        importlib.import_module(module)
        for path in imported:
            if path[1:-3].removesuffix("/__init__").replace("/", ".") not in sys.modules:
                store.add_bytecode(path)
        for use in filterfalse(lazy.is_trial, uses + late_uses(entry)):
            place = use[0]
            preload(*use[1:])
        imports_before = store.imports
        reads.can_wait = True
        for use in filter(lazy.is_trial, uses):
            place = use[0]
            preload(*use[1:])
        if store.imports > imports_before:
            # The next build prints them.
            reads.warnings.clear()
            refusal_log.warnings.clear()
            raise RuntimeError(BUILD_AGAIN)
        reads.can_wait = False
        place = entry
        fork.run(fork.before_hooks)
        declarations = reads.added_to(runtime.declarations())
    except BaseException as error:
        raise engine.Err(explain(error, place).encode(errors="backslashreplace").decode()) from None
    finally:
        sys.stdout.flush()
        reads.finish()
        for warning in refusal_log.warnings.values():
            print(f"warning: {warning}", file=sys.__stderr__)
    if reads.refusal:
        raise engine.Err(reads.refusal)
    patches.restore()

    def handle(job: Any) -> bytes:
        for name, value in imports.environment.get_environment():
            if name not in reads.assigned:
                os.environ[name] = value
            if name == "TZ":
                local_time.tzset()
        for generator in unseeded:
            reseed(generator)
        fork.run(fork.child_hooks)
        return runtime.run(job)

    engine.Handler.handle = staticmethod(handle)
    gc.collect()
    for warning in runtime._unawaited.end_build():
        print(f"warning: {warning}", flush=True)
    unseeded: list[random.Random] = [*{vars(random)["_inst"], *generators}]
    if not is_watched(store) and heap.has_known_layout():
        tune(WarmUp(runtime, imports), heap.Heap(), locals())
    local_time.tzset()
    store.building = False
    refusal_log.end_build()
    # A collection in a job would write to each page that has an object of the snapshot, and so copy it.
    gc.freeze()
    gc.enable()
    return declarations.encode()


def tune(warm_up: WarmUp, memory: heap.Heap, kept: object) -> None:
    """Makes jobs cheaper. `kept` would otherwise be freed later, and leave holes."""
    objects = gc.get_objects()
    gc.freeze()
    memory.gather(warm_up.try_out(), objects)
    del objects
    warm_up.repeat()
    memory.make_immortal([kept])
    # This also empties the lists in which CPython keeps freed objects.
    gc.collect()
    memory.fill_holes()


def late_uses(place: str) -> list[Use]:
    names = [name for key in LATE_IMPORTS.keys() & sys.modules for name in LATE_IMPORTS[key].split()]
    # A service of Stripe imports the class of its responses when the first one arrives.
    names += re.findall(r"^(stripe\..*)_service$", "\n".join(sys.modules), re.MULTILINE)
    return [(place, name, "", True) for name in sorted(names)]


def track_generators() -> weakref.WeakSet[random.Random]:
    """The instances of `random.Random` without a chosen seed. They would repeat their numbers in each job."""
    generators, real = weakref.WeakSet[random.Random](), random.Random.seed

    def seed(self: random.Random, a: Any = None, version: int = 2) -> None:
        (generators.add if a is None else generators.discard)(self)
        real(self, a, version)

    random.Random.seed = seed
    random.seed = vars(random)["_inst"].seed
    return generators


def reseed(generator: random.Random) -> None:
    """`seed` without an argument would ask the host for 2.5 KB."""
    super(random.Random, generator).seed(int.from_bytes(os.urandom(32), "little"))
    vars(generator)["gauss_next"] = None


def preload(module: str, member: str, is_optional: bool) -> None:
    """Imports what the project's functions would import in each job. That also shows whether it can work."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        try:
            value: object = importlib.import_module(module)
            if member.endswith("()"):
                return lazy.follow(value, member.split("."))
            for name in filter(None, member.split(".")):
                if not isinstance(value, ModuleType) or name == "*":
                    break
                # A lazy package imports the name now.
                found = hasattr(value, name)
                value = getattr(value, name) if found else importlib.import_module(f"{value.__name__}.{name}")
        except ImportError:
            if not is_optional:
                raise
        except (Exception, NeedsJob):
            # It may need what only a job has, such as an environment variable.
            return


def explain(error: BaseException, place: str) -> str:
    """The traceback without the frames of the build, and then the reason, if it is a module that can't be had."""
    whole = traceback.TracebackException.from_exception(error)
    hidden = (f"{PACKAGES}/_hourhand/", f"{PACKAGES}/hourhand/", "/python/importlib/__init__.py", "<frozen", "<hour")
    parts = [whole]
    for part in parts:
        part.stack[:] = [frame for frame in part.stack if not frame.filename.startswith(hidden)]
        parts += filter(None, [part.__cause__, part.__context__])
    own = [frame for frame in whole.stack if is_project_file(frame.filename)]
    place = f"{own[-1].filename}:{own[-1].lineno}" if own else place
    reason = _why_not_imported(error)
    if isinstance(error, SyntaxError) and not own:
        return f"{error.filename}:{error.lineno}: SyntaxError: {error.msg}"
    if reason or not whole.stack:
        return f"{place}: {reason or error}"
    text = "".join(whole.format()).rstrip()
    if isinstance(error, KeyError) and "environ[" in text:
        text += "\nEnvironment variables exist only in a job: read them inside a handler"
    return f"{place}: the code raised an exception while the module was built\n{text}"


def _why_not_imported(error: BaseException | None) -> str | None:
    """Packages wrap the error of an import in their own. The first one has the reason."""
    reason = None
    filenames: list[str] = []
    while isinstance(error, ImportError):
        # The traceback of a wrapped error begins where the package caught it.
        filenames += [frame.filename for frame in traceback.extract_tb(error.__traceback__)]
        if error.path and error.path.endswith(".so"):
            return error.msg
        if isinstance(error, ModuleNotFoundError) and error.name:
            reason = _why_not_found(error.name, used_package(reversed(filenames)))
        error = error.__cause__ or error.__context__
    return reason


def _why_not_found(module: str, package: str | None) -> str:
    start = f"{package or 'the code'} imports {module}, which"
    if module.partition(".")[0] not in sys.stdlib_module_names:
        return f"{start} was not found. Add its package to requirements.txt, and install it"

    if package:
        advice = f"Replace {package}, {WITHOUT_PACKAGE}"
    elif module in ("_bz2", "_lzma", "_zstd"):
        advice = "Use gzip, zlib or zipfile"
    else:
        advice = "Use something else"
    return f"{start} Python 3.14 in the sandbox doesn't have. {advice}"
