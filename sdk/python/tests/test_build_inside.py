"""The code that runs in the engine. It replaces built-in functions, so each test has a process of its own."""

import subprocess
import sys
from pathlib import Path

from hourhand.build.inside.boot import used_package
from hourhand.build.project import Project

LAZY = """
class Client:
    @property
    def chat(self):
        import fast
    @property
    def files(self):
        import space.part
def export():
    try:
        import fast
    except ImportError:
        raise RuntimeError("install fast")
def optional():
    try:
        import fast
    except ImportError:
        pass
def early(is_simple):
    if is_simple:
        return
    import fast
def mode():
    import slow_settings
    return slow_settings.MODE
def __getattr__(name):
    if name == "Late":
        import fast
    raise AttributeError(name)
"""
TRACKER = """
import _thread, contextlib, socket, subprocess, threading
import shop.late
with contextlib.suppress(OSError):
    socket.socket(socket.AF_INET6)
def send():
    with contextlib.suppress(RuntimeError):
        threading.Thread().start()
    with contextlib.suppress(RuntimeError):
        _thread.start_new_thread(int, ())
    with contextlib.suppress(OSError):
        shop.late.connect()
    with contextlib.suppress(OSError):
        subprocess.run(["true"])
"""
FILES = {
    "/site-packages/tracker.py": TRACKER,
    "/reports.py": "import tracker\ndef report():\n    tracker.send()\n",
    "/site-packages/mailer.py": "import fast",
    "/site-packages/desktop.py": "import registry",
    "/site-packages/registry.py": "try:\n    import winreg\nexcept ImportError:\n    raise ImportError('own')\n",
    "/site-packages/slow.py": LAZY,
    "/site-packages/slow_settings.py": "import os\nMODE = os.getenv('MODE', 'test')",
    "/handlers.py": "def fail():\n    import shop.late\n    raise ValueError('boom')\n",
    "/wants_fast.py": "\nimport fast\n",
    "/wants_absent.py": "import needy\n",
    "/templates/a.txt": "é\r\n",
    "/templates/sub/b.txt": "b",
    "/site-packages/shop/__init__.py": "try:\n    from . import _speed\nexcept ImportError:\n    _speed = None\n",
    "/site-packages/shop/_speed.so": "shop 1.0",
    "/site-packages/shop/late.py": "import socket\ndef connect():\n    socket.create_connection(('127.0.0.1', 1))\n",
    "/site-packages/shop/late.so": "shop 1.0",
    "/site-packages/shop/rates.json": "{}",
    "/site-packages/shop-1.0.dist-info/METADATA": "Name: shop\nVersion: 1.0\n",
    "/site-packages/space/part.py": "x = 1",
    "/site-packages/fast/__init__.py": "try:\n    import fast._c\nexcept ImportError:\n    raise ImportError('own')\n",
    "/site-packages/fast/_c.so": "fast 2.0",
    "/site-packages/needy.py": "import absent\n",
}

BEGIN = f"""
import importlib.metadata, importlib.resources, os, pathlib, pkgutil, random, sys, threading, traceback, zlib
import encodings.latin_1, pytest
from hourhand.build.inside import boot, files, refusals, start

packed = boot.pack({{path: zlib.compress(text.encode()) for path, text in {FILES!r}.items()}})
store = boot.Store(boot.unpack(packed + boot.compile_all(boot.Store(boot.unpack(packed)))))
sys.path[:0] = ["/", boot.PACKAGES]
sys.path_hooks.insert(0, store.finder)
sys.path_importer_cache.clear()
files.install(store)
sys.addaudithook(store.audit)
# Unlike the engine, this process has its standard library on a disk.
store.building = False
"""


def inside(code, *arguments):
    environment = {"PYTHONPATH": str(Path(__file__).parent.parent), "PYTHONUTF8": "1"}
    command = [sys.executable, "-B", "-c", BEGIN + code, *arguments]
    done = subprocess.run(command, cwd="/", env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def test_modules_are_imported_from_memory():
    inside("""
import handlers, shop, space.part
assert shop._speed is None and space.part.x == 1
with pytest.raises(ValueError) as raised:
    handlers.fail()
assert '''File "handlers.py", line 3, in fail
    raise ValueError('boom')''' in "".join(traceback.format_exception(raised.value))
assert shop.late.__file__ == "/site-packages/shop/late.py"
assert [module.name for module in pkgutil.iter_modules(shop.__path__)] == ["_speed", "late"]
assert importlib.resources.files("shop").joinpath("rates.json").read_text() == "{}"
assert pkgutil.get_data("shop", "rates.json") == b"{}"
assert importlib.metadata.version("shop") == "1.0"
""")


def test_packed_files_lie_over_the_file_system(tmp_path):
    (tmp_path / "real.txt").write_text("real")
    code = r"""
real = pathlib.Path(sys.argv[1], "real.txt")
for store.building in (True, False):
    assert open("templates/a.txt").read() == "é\n"
    assert open(file="/templates/sub/../a.txt", encoding="latin-1", newline="").read() == "Ã©\r\n"
    assert pathlib.Path("templates/a.txt").read_bytes() == "é\r\n".encode()
    assert os.path.getsize("templates/a.txt") == 4 and os.path.getmtime("templates/a.txt") == 0
    assert os.access("templates/a.txt", os.R_OK) and not os.path.exists("templates/c.txt") and not os.path.exists("")
    assert list(os.walk("templates")) == [("templates", ["sub"], ["a.txt"]), ("templates/sub", [], ["b.txt"])]
    assert sorted(path.name for path in pathlib.Path("templates").rglob("*.txt")) == ["a.txt", "b.txt"]
    pytest.raises(OSError, open, "templates/a.txt", "w").match("read-only")
    pytest.raises(IsADirectoryError, open, "templates")
    assert real.exists() != store.building
    assert ("tmp" in os.listdir("/")) != store.building
assert real.read_text() == "real" and pathlib.Path.home()
store.building = True
for call in (real.read_text, real.unlink, real.touch, (real.parent / "new").mkdir):
    pytest.raises(FileNotFoundError, call)
# The parser would quote the line from the file.
assert pytest.raises(SyntaxError, compile, "x y", real, "exec").value.text.strip() == "x y"
"""
    inside(code, tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["real.txt"]


def test_errors_name_the_package_and_the_reason():
    inside("""
def explained(module):
    with pytest.raises(ImportError) as raised:
        start.preload(module, "", False)
    start.preload(module, "", True)
    return start.explain(raised.value, "")

assert explained("wants_fast").startswith("wants_fast.py:2: fast 2.0 needs its C extension fast._c,")
assert explained("wants_absent").startswith("wants_absent.py:1: needy imports absent, which was not found. Add")
assert "mailer needs the C extension fast._c of fast 2.0," in explained("mailer")
assert "desktop imports winreg, which Python" in explained("desktop")
for package in ("mailer", "desktop"):
    assert all(advice in explained(package) for advice in (f"Replace {package}", "HTTP API", "webhook receiver"))
assert boot.extension_refusal("pydantic_core._c", "core 2", "openai").endswith("Add pydantic<2 to requirements.txt")

import shop.late
refusals.install()
pytest.raises(OSError, shop.late.connect).match("^shop needs a socket.*HTTP API.*webhook receiver")
pytest.raises(RuntimeError, threading.Thread().start).match("needs a thread")
pytest.raises(RuntimeError, threading.Event().wait).match("^the code needs a thread.*asyncio.gather")

generators = start.track_generators()
unseeded, seeded = random.Random(), random.Random(7)
assert list(generators) == [unseeded]
seeded.gauss(0, 1)
state, repeated = seeded.getstate(), seeded.gauss(0, 1)
seeded.setstate(state)
start.reseed(seeded)
assert seeded.gauss(0, 1) != repeated
""")


def test_a_refusal_names_the_package_that_the_project_imports() -> None:
    inner = [f"/site-packages/{name}/a.py" for name in ("s3transfer", "boto3", "botocore", "hourhand")]
    stack = [*inner, "handlers.py", "/site-packages/tenacity/a.py"]
    assert used_package(stack, {"boto3", "hourhand", "tenacity"}) == "boto3"
    assert used_package(stack) == "botocore"


def test_a_swallowed_refusal_is_logged_once_and_a_probe_is_not() -> None:
    inside("""
import platform, subprocess, uuid
from hourhand import log
from hourhand.build.inside.refusal_log import refusal_log

lines = []
log.warning = lines.append
refusals.install()
setattr(*refusals.of_subprocess(subprocess)[0])
import reports
assert platform.processor() == "" and uuid._arp_getnode() is None
assert not refusal_log.warnings

reports.report()
of_build = list(refusal_log.warnings.values())
prefix = "reports.py:3 (through tracker) made a call that the sandbox refused: tracker needs "
assert [line.removeprefix(prefix).partition(",")[0] for line in of_build] == ["a thread", "a socket", "another process"]
assert not lines

refusal_log.end_build()
reports.report()
reports.report()
assert lines == of_build
""")


def test_a_lazy_import_fails_the_build_only_if_the_code_is_sure_to_reach_it(tmp_path: Path) -> None:
    refused = ["slow.Client().chat.create()", "c = slow.Client(); c.chat.create()", "slow.export()", "slow.Late()"]
    accepted = [
        "slow.Client().files.create()",
        "slow.optional(); slow.early(True)",
        "c = slow.Client(); c = other(); c.chat.create()",
        "try: slow.export()\nexcept RuntimeError: pass",
        "with suppress(RuntimeError): slow.export()",
        "if has_fast: slow.export()",
    ]
    uses = {}
    for code in refused + accepted:
        (tmp_path / "handlers.py").write_text(f"import slow\n{code}")
        uses[code] = Project(tmp_path, "handlers").uses
    inside(f"""
for code, uses in {uses!r}.items():
    try:
        [start.preload(*use[1:]) for use in uses]
        assert code in {accepted!r}, code
    except ImportError as error:
        assert code in {refused!r} and "slow needs the C extension fast._c" in start.explain(error, ""), code
assert "space.part" in sys.modules
""")


def test_a_lazy_import_that_reads_a_variable_is_left_to_the_job() -> None:
    inside("""
reads = start.EarlyReads(())
reads.can_wait = True
start.preload("slow", "mode.()", False)
start.patches.restore()
os.environ["MODE"] = "live"
assert sys.modules["slow"].mode() == "live" and not reads.variables
""")


def test_a_copy_of_the_variables_reads_all_and_a_package_is_only_named():
    inside("""
import json
from hourhand.build.inside import early_reads, patches

def recorded(path, code):
    reads = early_reads.EarlyReads(())
    exec(compile(code, path, "exec"))
    patches.restore()
    variables = json.loads(reads.added_to('{"kind": "k"}'))["early_env"]
    return [(read["name"], read["place"], read["warn_only"]) for read in variables], list(reads.warnings)

for copy in ("dict(os.environ)", "os.environ.copy()", "{**os.environ}", "os.environ | {}", "[*os.environ.items()]"):
    variables, [warning] = recorded("own.py", copy)
    assert variables == [("*", "own.py:1", False)] and warning.startswith("own.py:1 reads all variables")
variables, [warning] = recorded("/site-packages/ids.py", "os.getenv('IDS'), os.urandom(5)")
assert variables == [("IDS", "the package ids", True)] and warning.startswith("the package ids draws random numbers")
""")
