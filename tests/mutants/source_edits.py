"""Faults that change source files for one build. Don't edit, build or test the tree meanwhile."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from run import ROOT

BINARY = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug" / "hourhand"
MUTANT = BINARY.with_name("hourhand-mutant")
ORIGINAL = BINARY.with_name("hourhand-original")


def edited_texts(what: str, edits: list[dict[str, str]]) -> dict[Path, str]:
    """The new text of each file that the fault `what` changes."""
    texts: dict[Path, str] = {}
    for edit in edits:
        path = ROOT / edit["file"]
        text = texts.get(path) or path.read_text()
        if text.count(edit["find"]) != 1:
            raise SystemExit(f"{what}: expected this once in {edit['file']}: {edit['find']}")
        texts[path] = text.replace(edit["find"], edit["replace"])
    return texts


@contextlib.contextmanager
def other_sources(texts: dict[Path, str]) -> Iterator[None]:
    """Changes the files. Afterwards it restores them, and the real binary."""
    originals = {path: path.read_text() for path in texts}
    shutil.copy(BINARY, ORIGINAL)
    try:
        for path, text in texts.items():
            path.write_text(text)
        yield
    finally:
        for path, text in originals.items():
            path.write_text(text)
        ORIGINAL.replace(BINARY)


def build_mutant(texts: dict[Path, str]) -> None:
    """Builds `MUTANT` from other sources."""
    with other_sources(texts):
        # With the features of the tests, so that both share one build.
        command = ["cargo", "build", "-q", "--bin", "hourhand", "--features", "tokio/test-util"]
        subprocess.run(command, cwd=ROOT, check=True)
        shutil.copy(BINARY, MUTANT)
