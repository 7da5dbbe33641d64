"""What a build puts into a module, and what it refuses before it starts the engine."""

import json
import os
import re
import subprocess
import sys
import time
import zlib
from pathlib import Path

import pytest

from hourhand.build import BuildError, engine, packages
from hourhand.build.__main__ import build
from hourhand.build.inside import boot
from hourhand.build.project import Project


def write(root, files):
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(content)


@pytest.fixture
def site(tmp_path, monkeypatch):
    """Installs made-up packages. The project is the working directory."""
    root = tmp_path / "site"
    root.mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))

    def install(name, requires=(), files=None, origin=None):
        info = f"{name}-1.0.dist-info"
        files = dict(files or {f"{name}.py": ""})
        headers = "".join(f"Requires-Dist: {line}\n" for line in requires)
        files[f"{info}/METADATA"] = f"Name: {name}\n{headers}\nRequires-Dist: only-in-the-description\n"
        if origin:
            files[f"{info}/direct_url.json"] = json.dumps(origin)
        write(root, files | {f"{info}/RECORD": "".join(f"{path},,\n" for path in files)})
        return root

    return install


def required(text, site_root):
    write(site_root.parent, {"requirements.txt": text})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "path", [str(site_root)])
        installed = packages.installed()
    return packages.required(site_root.parent / "requirements.txt", installed)


def test_only_imported_code_and_data_directories_are_packed(tmp_path, capsys):
    packed = {
        "handlers.py": "import shop.mail\nfrom lib import money\ndef f():\n import late\n import_module('named')",
        "shop/__init__.py": "",
        "shop/mail.py": "from . import text\nfrom .deep.er import x",
        "shop/text.py": "",
        "shop/deep/er.py": "from ..text import y",
        "shop/plugin.py": "for a dynamic import",
        "shop/templates/mail.txt": "",
        "lib/money.py": "",
        "late.py": "",
        "named.py": "",
        "templates/sub/receipt.html": "",
        "data/rates.csv": "",
    }
    stray = ".env key.pem notes.txt deploy.py test_handlers.py venv/x.py lib/other.py shop/settings.json shop/.env"
    stray += " shop/tests/x.py shop/test_mail.py data/.env data/.git/config data/live.env data/tls.key"
    write(tmp_path, packed | dict.fromkeys(stray.split(), "stray"))
    write(tmp_path, {"data/account.json": '{"key": "-----BEGIN PRIVATE KEY-----"}'})
    project = Project(tmp_path, "handlers")
    assert project.files == {f"/{name}": content.encode() for name, content in packed.items()}
    assert project.uses == []
    assert "data/account.json is left out" in capsys.readouterr().err


def test_databases_and_links_that_lead_elsewhere_are_left_out_with_a_message(tmp_path, capsys):
    root = tmp_path / "project"
    write(tmp_path, dict.fromkeys(["away/a.txt", "away/shop/__init__.py", "away/shop/data/b.txt"], ""))
    databases = {"data/shop": "SQLite format 3\0", "data/shop.db": "", "data/shop.db-wal": "", "data/shop.db-shm": ""}
    write(root, {"handlers.py": "import shop", "texts/c.txt": "", ".env": "", "tls.key": ""} | databases)
    followed = {"shop": "../away/shop", "templates/texts": "../texts", "templates/c.txt": "../texts/c.txt"}
    refused = {
        "data/file": ("../../away/a.txt", "a link to a place outside the project"),
        "data/directory": ("../../away", "a link to a place outside the project"),
        "data/settings": ("../.env", "a link to a hidden file"),
        "data/loop": ("..", "a link to a directory above it"),
        "data/broken": ("broken", "a link to nothing"),
        "data/harmless": ("../tls.key", "a key"),
    }
    (root / "templates").mkdir()
    for name, target in (followed | {name: target for name, (target, _) in refused.items()}).items():
        (root / name).symlink_to(target)
    packed = "/handlers.py /shop/__init__.py /shop/data/b.txt /templates/c.txt /templates/texts/c.txt"
    assert sorted(Project(root, "handlers").files) == packed.split()
    said = dict(line.split(" is left out, because ") for line in capsys.readouterr().err.splitlines())
    expected = dict.fromkeys(databases, "a database") | {name: why for name, (_, why) in refused.items()}
    assert said.keys() == expected.keys() and all(expected[name] in said[name] for name in said)


def test_uses_have_their_place_and_whether_they_may_fail(tmp_path):
    source = """import a.b, c as d
def f():
    from e import g as h
    a.b.x, d.y, h.z
try:
    import redis
except ImportError:
    pass
if TYPE_CHECKING:
    import smtplib
if __name__ == "__main__":
    import subprocess
"""
    write(tmp_path, {"handlers.py": source})
    assert {(int(place[12:]), *rest) for place, *rest in Project(tmp_path, "handlers").uses} == {
        (1, "a.b", "", False),
        (1, "c", "", False),
        (3, "e", "g", False),
        (4, "a", "b", True),
        (4, "a", "b.x", True),
        (4, "c", "y", True),
        (4, "e", "g.z", True),
        (6, "redis", "", True),
    }


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"handlers.py": "\nimport redis"}, "handlers.py:2: redis needs a socket.*job.state"),
        ({"handlers.py": "def f():\n from pg8000.native import X"}, "handlers.py:2: pg8000 needs a socket.*job.sql"),
        ({"handlers.py": "import mail", "mail.py": "import smtplib"}, "mail.py:1: smtplib needs a socket"),
        ({"handlers.py": "from hourhand import client"}, "hourhand.client needs a socket.*job.enqueue"),
        ({"handlers.py": "import socket as s\ns.socket()"}, "handlers.py:2: socket.socket needs a socket"),
        ({"handlers.py": "from threading import Thread"}, "threading.Thread needs a thread"),
        ({"handlers.py": "import concurrent.futures\nconcurrent.futures.ThreadPoolExecutor"}, "needs a thread"),
        ({"handlers.py": "import os\nos.system('ls')"}, "os.system needs another process"),
        ({"handlers.py": "import late", "late.py": "\ndef f(:"}, '(?s)"late.py", line 2.*def f.*SyntaxError'),
        ({"handlers.py": "import queue", "queue.py": ""}, "queue.py hides the module queue"),
        ({"other.py": ""}, "expected a module of the project, got 'handlers'"),
        ({"handlers.py": "", "requirements.txt": "no-such==1"}, "requires no-such, which is not installed"),
        # These are of use without a socket or a thread.
        ({"handlers.py": "import socket, threading\nthreading.Lock", "requirements.txt": "no-such"}, "no-such"),
    ],
)
def test_refusals_name_the_place_and_the_reason(tmp_path, monkeypatch, files, expected):
    write(tmp_path, files)
    monkeypatch.chdir(tmp_path)
    with pytest.raises(BuildError, match=expected):
        build("handlers", "out.wasm")
    assert not (tmp_path / "out.wasm").exists()


def test_a_module_has_no_client_and_its_package_works_without(tmp_path):
    files = {path[1:]: Path(source).read_text() for path, source in packages.library().files.items()}
    assert not [path for path in files if re.search("/(client|django|receiver|sqlalchemy)[/.]", path)]
    write(tmp_path, files)
    subprocess.run([sys.executable, "-S", "-c", "import hourhand.testing"], cwd=tmp_path / "site-packages", check=True)


def test_requirements_are_followed_with_their_extras_and_without_tools(site, tmp_path):
    site("My_Shop", ["core>=1", "fast; extra == 'speed'", "docs; extra == 'docs'", "old; python_version < '3'"])
    site("core", ["my-shop", "marked (>=1) ; python_version >= '3'"])
    site("local", origin={"url": (tmp_path / "libs/mine").as_uri()})
    site("cloned", origin={"url": "https://example.com/cloned.git"})
    site("pytest", ["pluggy"])
    for name in ("fast", "docs", "marked", "pluggy", "unlisted", "hashed"):
        root = site(name)
    write(tmp_path, {"more.txt": "hashed==1.0 \\\n  --hash=sha256:00\n"})
    text = """# comment
-e ./vendor/hourhand[build]
--no-index
pytest==9  # tool
my.shop[speed] >= 1
-r more.txt
./libs/mine
git+https://example.com/cloned.git@v1
absent; sys_platform == "win32"
"""
    titles = [package.title.split()[0] for package in required(text, root)]
    assert titles == ["cloned", "core", "fast", "hashed", "local", "marked", "my-shop"]
    site("linked", origin={"url": "file:///x", "dir_info": {"editable": True}})
    with pytest.raises(BuildError, match="linked.*without -e"):
        required("linked", root)


def test_paths_in_requirements_are_read_as_pip_reads_them(site, tmp_path, monkeypatch):
    monkeypatch.setenv("LIBS", str(tmp_path / "my libs"))
    wheel = tmp_path / "my libs/w-1-py3-none-any.whl"
    site("near", origin={"url": (tmp_path / "near-1-py3-none-any.whl").as_uri()})
    root = site("w", origin={"url": wheel.as_uri()})
    write(tmp_path, {"my libs/more reqs.txt": "w"})
    for line, names in {
        '-r "my libs/more reqs.txt"': ["w 1.0"],
        "--requirement='${LIBS}/more reqs.txt'": ["w 1.0"],
        "${LIBS}/w-1-py3-none-any.whl": ["w 1.0"],
        "./my libs/w-1-py3-none-any.whl[x]; os_name == 'posix'": ["w 1.0"],
        wheel.as_uri(): ["w 1.0"],
        "near-1-py3-none-any.whl ; os_name == 'posix'": ["near 1.0"],
        "./absent-1-py3-none-any.whl ; os_name == 'nt'": [],
    }.items():
        assert [package.title for package in required(line, root)] == names, line
    with pytest.raises(BuildError, match="no installed package comes from absent:"):
        required("./libs/absent", root)


def test_a_package_keeps_its_data_and_only_the_name_of_an_extension(site):
    names = "p/__init__.py p/x.json p/_c.cpython-311-x86_64-linux-gnu.so p/x.pyi p/tests/t.py p.libs/a.so.1 ../bin/p"
    (package,) = required("p", site("p", files=dict.fromkeys(names.split(), "content")))
    files = {path.removeprefix("/site-packages/"): content for path, content in package.read().items()}
    assert files.pop("p-1.0.dist-info/METADATA")
    assert files == {"p/__init__.py": b"content", "p/x.json": b"content", "p/_c.so": b"p 1.0"}


def test_the_cache_compiles_again_only_after_a_change_of_contents_or_engine(site, tmp_path, monkeypatch):
    compiled = []

    def snapshot(engine, bundle):
        compiled.append(engine.name)
        return boot.compile_all(boot.Store(boot.unpack(b"".join(bundle))))

    def source(engine="one"):
        files = boot.unpack(b"".join(packages.archives(required("p", root), tmp_path / engine)))
        assert "/site-packages/p.pyc" in files and "/site-packages/python2.pyc" not in files
        return zlib.decompress(files["/site-packages/p.py"])

    monkeypatch.setattr(packages, "snapshot", snapshot)
    root = site("p", files={"p.py": "x = 1", "python2.py": "print 'x'"})
    assert source() == source() == b"x = 1"
    # Installed again.
    (root / "p.py").write_text("x = 1")
    assert source() == b"x = 1" and compiled == ["one"]
    # Edited, with the same size and time of modification.
    before = (root / "p.py").stat()
    while (root / "p.py").stat().st_ctime_ns == before.st_ctime_ns:
        (root / "p.py").write_text("x = 2")
        os.utime(root / "p.py", ns=(before.st_atime_ns, before.st_mtime_ns))
    assert source() == source("two") == b"x = 2"
    assert compiled == ["one", "one", "two"]


def test_the_cache_is_private_and_loses_what_is_long_unused(site, tmp_path, monkeypatch):
    monkeypatch.setattr(packages, "snapshot", lambda engine, bundle: b"")
    monkeypatch.setattr(engine, "_build", lambda sources, path: path.touch())
    root, cache = site("p"), tmp_path / "cache"

    def use(compiler):
        with engine.using_cache():
            packages.archives(required("p", root), engine.find_or_build(compiler))
        return {path for path in cache.glob("*/*/*") if path.suffix != ".lock"}

    def age():
        for path in cache.glob("*/*/*"):
            os.utime(path, (time.time() - 31 * 86_400,) * 2, follow_symlinks=False)

    mask = os.umask(0o002)
    try:
        first = use("1")
    finally:
        os.umask(mask)
    assert {path.stat().st_mode & 0o777 for path in (cache, cache / "hourhand")} == {0o700}
    second = use("2") - first
    other = cache / "hourhand/engines/javascript-1.wasm"
    other.touch()
    age()
    # Nothing is new, and then another build is running.
    assert use("1") >= second
    running = engine.using_cache()
    running.__enter__()
    assert use("3") >= second
    running.__exit__(ValueError, ValueError(), None)
    kept = use("4")
    assert kept >= first | {other} and not kept & second and len(first) == len(second) == 3


def test_the_build_script_skips_pip_only_for_unchanged_plain_names(tmp_path):
    script = (Path(__file__).parents[3] / "examples/python/build.sh").read_text()
    plain = "-e ./vendor/hourhand[build]\r\n\n# a/b\nflask\nMy.shop[a,b] >= 1, <2 ; os_name == 'posix'  # ./why\n"
    plain += "--index-url https://packages.example.com/simple\n"
    python = 'echo "$@"; case $* in *--requirement*) ! grep -q no-such requirements.txt; esac'
    write(tmp_path, {"build.sh": script, "venv/bin/python": python, "vendor/hourhand/pyproject.toml": ""})
    (tmp_path / "venv/bin/python").chmod(0o755)

    def pip_calls(line=""):
        write(tmp_path, {"requirements.txt": plain + line})
        done = subprocess.run(["sh", tmp_path / "build.sh"], capture_output=True, text=True)
        assert ("hourhand.build" in done.stdout) == (done.returncode == 0) == (line != "no-such")
        return [call.partition("-check ")[2] for call in done.stderr.splitlines()[1:]]

    install = ["install --requirement requirements.txt"]
    assert [pip_calls(), pip_calls(), pip_calls("no-such"), pip_calls()] == [install, [], install, install]
    write(tmp_path, {"vendor/hourhand/pyproject.toml": "# changed"})
    assert [pip_calls(), pip_calls(), pip_calls("more"), pip_calls("more")] == [install, [], install, []]
    others = '-r "more reqs.txt"|-f wheels|-e .|.|libs/mine|file:///a%20b|a @ file:b|${MINE}|a==${V}|a-1.tar.gz'
    for line in [*others.split("|"), "w-1-py3-none-any.whl ; os_name == 'nt'"]:
        assert pip_calls(line) == pip_calls(line) == install, line
    for name, url in {"my_w": "file:///my_w-1-py3-none-any.whl", "hourhand": "file:///vendor/hourhand"}.items():
        origin = f"venv/lib/python3.11/site-packages/{name}-1.dist-info/direct_url.json"
        write(tmp_path, {origin: json.dumps({"url": url})})
    assert pip_calls("./my_w-1-py3-none-any.whl") == ["uninstall --yes my_w", *install]
