"""What a build puts into a module, and what it refuses before it starts the engine."""

import json
import os
import sys
import zlib

import pytest

from hourhand.build import BuildError, packages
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
