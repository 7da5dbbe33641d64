#!/usr/bin/env python3
"""Puts the faults of rust.json into the Rust source, one at a time, and fails unless a named test catches each.

Each fault needs one build. Its files are changed for that time, so don't edit, build or test the tree meanwhile.

usage: tests/mutants/rust.py [words that the description must contain]
"""

import json
import sys
from dataclasses import dataclass

from run import HERE, build, clean_up_on_signals, run_program
from source_edits import MUTANT, build_mutant, edited_texts, other_sources

# The suite that starts the binary. The others link the code that they test.
END_TO_END = "e2e"


@dataclass(frozen=True)
class Fault:
    what: str
    suite: str
    caught_by: str
    edits: list[dict[str, str]]


def passes(program: str, test: str, variables: dict[str, str]) -> bool:
    result = run_program([program, "--exact", test], variables)
    if "running 0 tests" in result.output:
        raise SystemExit(f"there is no test {test}: update rust.json")
    return result.passed


def is_caught(fault: Fault, programs: dict[str, str]) -> bool:
    texts = edited_texts(fault.what, fault.edits)
    if fault.suite == END_TO_END:
        build_mutant(texts)
        return not passes(programs[END_TO_END], fault.caught_by, {"HOURHAND_TEST_BIN": str(MUTANT)})

    with other_sources(texts):
        program = build(fault.suite)
    return not passes(program, fault.caught_by, {})


def main() -> int:
    clean_up_on_signals()
    faults = [Fault(**entry) for entry in json.loads((HERE / "rust.json").read_text())]
    wanted = [fault for fault in faults if all(word in fault.what for word in sys.argv[1:])]

    programs = {suite: build(suite) for suite in {fault.suite for fault in wanted}}
    for fault in wanted:
        if not passes(programs[fault.suite], fault.caught_by, {}):
            raise SystemExit(f"{fault.caught_by} fails without a fault")

    survivors = 0
    for fault in wanted:
        if is_caught(fault, programs):
            print(f"{fault.what}: caught by {fault.caught_by}", flush=True)
        else:
            survivors += 1
            print(f"{fault.what}: SURVIVED", flush=True)

    print(f"{len(wanted)} faults, {survivors} not caught")
    return 1 if survivors or not wanted else 0


if __name__ == "__main__":
    sys.exit(main())
