#!/usr/bin/env python3
"""Puts the faults of crossings.json into the binary, one at a time, and fails unless the random test of whole runners
notices each of them, with the seeds of `make test-all` and for the expected reason.

A fault in Lua goes into a copy of the binary, which has the scripts as text. A fault in Rust needs one build. Its files
are changed for that time, so don't edit, build or test the tree meanwhile.

usage: tests/mutants/crossings.py [words that the description must contain]
"""

import json
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from run import HERE, build, clean_up_on_signals, run_program
from source_edits import BINARY, MUTANT, build_mutant, edited_texts

TEST = "order_and_limits_hold_and_no_job_waits_without_a_reason"


@dataclass(frozen=True)
class Fault:
    what: str
    expect: str
    edits: list[dict[str, str]]
    store: str | None = None

    def needs_build(self) -> bool:
        return not all(edit["file"].endswith(".lua") for edit in self.edits)


def patch_mutant(texts: dict[Path, str]) -> None:
    """Copies the binary with other scripts. Each keeps its length, at the cost of its comments."""
    data = BINARY.read_bytes()
    for path, text in texts.items():
        old = path.read_bytes()
        new = re.sub(r"(?m)^ *-- .*$", "", text).encode()
        if old not in data or len(new) > len(old):
            raise SystemExit(f"{path}: not in {BINARY}, or no room for the fault")
        data = data.replace(old, new.ljust(len(old), b"\n"))
    MUTANT.write_bytes(data)
    MUTANT.chmod(0o755)


def broken_rules(program: str, binary: Path, store: str | None = None) -> list[str]:
    """Runs the test on a binary, and returns the rule that each failed world has broken."""
    stores = [store] if store else ["redis", "sqlite"]
    tests = [f"crossings::random::on_{name}::{TEST}" for name in stores]
    try:
        result = run_program([program, "--exact", *tests], {"HOURHAND_TEST_BIN": str(binary)})
    except subprocess.TimeoutExpired:
        return ["(the test timed out)"]

    if "running 0 tests" in result.output:
        raise SystemExit(f"e2e has no test {tests[0]}: update TEST")
    if result.passed:
        return []
    found = re.findall(r"^HOURHAND_TEST_SEED=\d+ on \w+, step .*$", result.output, re.MULTILINE)
    return found or ["(the test failed outside its checks)"]


def is_caught(program: str, fault: Fault) -> bool:
    texts = edited_texts(fault.what, fault.edits)
    if fault.needs_build():
        build_mutant(texts)
    else:
        patch_mutant(texts)

    found = broken_rules(program, MUTANT, fault.store)
    expected = [rule for rule in found if fault.expect in rule]
    verdict = f"caught by {len(expected)}: {expected[0]}" if expected else f"SURVIVED {found}"
    print(f"{fault.what}: {verdict}", flush=True)
    return bool(expected)


def main() -> int:
    clean_up_on_signals()
    faults = [Fault(**entry) for entry in json.loads((HERE / "crossings.json").read_text())]
    wanted = [fault for fault in faults if all(word in fault.what for word in sys.argv[1:])]
    wanted.sort(key=Fault.needs_build)

    # Cargo builds the binary together with the test.
    program = build("e2e")
    if found := broken_rules(program, BINARY):
        raise SystemExit(f"without a fault the test fails: {found}")

    survivors = [fault for fault in wanted if not is_caught(program, fault)]
    print(f"{len(wanted)} faults, {len(survivors)} not caught")
    return 1 if survivors or not wanted else 0


if __name__ == "__main__":
    sys.exit(main())
