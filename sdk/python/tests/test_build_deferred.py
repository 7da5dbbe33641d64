"""A package whose imports are deferred has the same names."""

import subprocess
import sys
from pathlib import Path

from hourhand.build.deferred import with_deferred_imports
from hourhand.build.project import Project


def test_a_name_is_imported_on_its_first_use(tmp_path: Path) -> None:
    source = b"from __future__ import annotations\nfrom .a import A as First\nfrom .b import B\ndef b(): return B"
    deferred = with_deferred_imports("/site-packages/openai/types/__init__.py", source)
    (tmp_path / "shop").mkdir()
    for name, code in {"__init__": deferred, "a": b"A = 1", "b": b"B = 2", "c": b"C = 3"}.items():
        (tmp_path / f"shop/{name}.py").write_bytes(code)
    script = """
import shop, sys
assert shop.b() == 2 and "shop.a" not in sys.modules
assert shop.c.C == 3 and not hasattr(shop, "d")
from shop import *
assert (First, B) == (1, 2)
"""
    subprocess.run([sys.executable, "-c", script], cwd=tmp_path, check=True)


def test_the_resources_of_a_client_from_elsewhere_are_imported_by_the_build(tmp_path: Path) -> None:
    (tmp_path / "handlers.py").write_text("import openai\ndef ask(self): self.client.responses.create()")
    assert ("openai", "OpenAI.responses.create.()", True) in [use[1:] for use in Project(tmp_path, "handlers").uses]
