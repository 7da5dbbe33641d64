#!/usr/bin/env python3
"""Puts the faults of crossings.json into the binary, one at a time, and fails unless the random test of whole runners
notices each of them, with the seeds of `make test-all` and for the expected reason.

A fault in Lua goes into a copy of the binary, which has the scripts as text. A fault in Rust needs a build: its files are changed
for that time, so don't edit the tree meanwhile.

usage: tests/mutants/crossings.py [words that the description must contain]
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from run import HERE, ROOT, build

BINARY = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug" / "hourhand"
MUTANT = BINARY.with_name("hourhand-mutant")


def edited(fault: dict) -> dict[Path, str]:
    """The new text of each file that the fault changes."""
    texts = {}
    for edit in fault["edits"]:
        path = ROOT / edit["file"]
        text = texts.get(path) or path.read_text()
        if text.count(edit["find"]) != 1:
            raise SystemExit(f"{fault['what']}: expected this once in {edit['file']}: {edit['find']}")
        texts[path] = text.replace(edit["find"], edit["replace"])
    return texts


def patch(texts: dict[Path, str], binary: Path, mutant: Path) -> None:
    """Copies a binary with other scripts. Each keeps its length, at the cost of its comments."""
    data = binary.read_bytes()
    for path, text in texts.items():
        old, new = path.read_bytes(), re.sub(r"(?m)^ *-- .*$", "", text).encode()
        if old not in data or len(new) > len(old):
            raise SystemExit(f"{path}: not in {binary}, or no room for the fault")
        data = data.replace(old, new.ljust(len(old), b"\n"))
    mutant.write_bytes(data)
    mutant.chmod(0o755)


def build_binary() -> None:
    subprocess.run(["cargo", "build", "-q", "--bin", "hourhand"], cwd=ROOT, check=True)


def rebuild(texts: dict[Path, str], mutant: Path) -> None:
    """Builds a binary from other sources, and puts the real ones back."""
    originals = {path: path.read_text() for path in texts}
    try:
        for path, text in texts.items():
            path.write_text(text)
        build_binary()
        shutil.copy(BINARY, mutant)
    finally:
        for path, text in originals.items():
            path.write_text(text)


def complaints(program: str, binary: Path, store: str = "") -> list[str]:
    """Runs the test on a binary; the rule that each failed world has broken."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("HOURHAND_TEST_")}
    environment.update(RUST_BACKTRACE="0", HOURHAND_TEST_BIN=str(binary))
    ran = subprocess.run([program, f"crossings::random::on_{store}"], cwd=ROOT, env=environment,
                         stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace")
    found = re.findall(r"^HOURHAND_TEST_SEED=\d+ on \w+, step .*$", ran.stdout, re.MULTILINE)
    return found or (["(the test failed outside its checks)"] if ran.returncode else [])


def is_caught(program: str, fault: dict, mutant: Path) -> bool:
    found = complaints(program, mutant, fault.get("store", ""))
    expected = [complaint for complaint in found if fault["expect"] in complaint]
    verdict = f"caught by {len(expected)}: {expected[0]}" if expected else f"SURVIVED {found}"
    print(f"{fault['what']}: {verdict}", flush=True)
    return bool(expected)


def main() -> int:
    faults = json.loads((HERE / "crossings.json").read_text())
    wanted = [fault for fault in faults if all(word in fault["what"] for word in sys.argv[1:])]
    program, survivors = build("e2e"), 0
    if found := complaints(program, BINARY):
        raise SystemExit(f"without a fault the test fails: {found}")
    for fault in wanted:
        texts = edited(fault)
        if all(path.suffix == ".lua" for path in texts):
            build_binary()
            patch(texts, BINARY, MUTANT)
        else:
            rebuild(texts, MUTANT)
        survivors += not is_caught(program, fault, MUTANT)
    build_binary()
    print(f"{len(wanted)} faults, {survivors} not caught")
    return 1 if survivors or not wanted else 0


if __name__ == "__main__":
    sys.exit(main())
