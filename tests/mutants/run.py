#!/usr/bin/env python3
"""Puts deliberate faults into the stores, one at a time, and fails unless a test catches each of them.

mutants.json has the faults of the Lua scripts, and sql_mutants.json those of the embedded store's SQL. The tests'
fixtures read a fault from the environment, so no file changes and nothing is built again.

The test that a fault names in `caught_by` runs first. If that test passes, or the fault names none, the other tests
run until one fails. The output then has the name to record.

A failure counts only if the test passes without the fault, the changed Lua or SQL is valid, and a basic test still
passes with the fault.

usage: tests/mutants/run.py [words that store, rule and description together must contain]
"""

import contextlib
import functools
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
FAULT_FILES = {"redis": "mutants.json", "sqlite": "sql_mutants.json"}
FAULT_VARIABLES = {"redis": "HOURHAND_MUTANT", "sqlite": "HOURHAND_SQL_MUTANT"}
# The test programs of each store, with the modules whose fixtures apply a fault.
SUITES = {
    "redis": {
        "stores_on_redis": ["rules"],
        "redis_details": ["corruption", "enqueue_ways", "heads", "internals", "short_ways", "stored_forms"],
    },
    "sqlite": {"stores_on_sqlite": ["rules", "corruption"]},
}
# The bulk tests are slow and catch nothing more. One run of the model for each mix is enough.
SKIP = [
    "rules::a_backlog_of_many_batches_is_claimed_in_order",
    "rules::operators_verbs_take_thousands_at_once",
    "rules::thousands_of_jobs_of_a_lost_runner_are_reclaimed_in_order",
    "rules::dead_letters_without_a_cap_all_stay",
    "rules::of_ten_thousand_and_fifty_dead_letters_fifty_are_over_the_cap_and_counted",
    "rules::every_step_agrees_with_the_model_2",
    "rules::every_step_agrees_with_the_model_4",
]
# A fault that fails all of these has broken the whole store, which proves nothing about a rule.
BASIC_TESTS = [
    "rules::a_job_comes_back_as_it_went_in",
    "rules::claim_ignores_unrequested_lanes",
    "rules::a_queue_is_known_before_its_first_job_runs",
]
MODEL_TEST_PREFIX = "rules::every_step_agrees_with_the_model"
# The errors of a fault that no longer fits the code around it.
INVALID_CODE = re.compile(
    r"the edit of \S+ does not apply|compiling script|user_script:\d+:|syntax error|unrecognized token"
    r"|no such (column|table|function)|has no column named|values for \d+ columns|values were supplied"
    r"|Wrong number of parameters|Invalid column index"
)
TIMEOUT_SECONDS = 600


@dataclass(frozen=True)
class Fault:
    store: str
    rule: str
    what: str
    find: str
    replace: str
    file: str | None = None
    caught_by: str | None = None

    def __str__(self) -> str:
        return f"{self.store}: {self.rule}: {self.what}"

    def variables(self) -> dict[str, str]:
        """The environment variables that make the fixtures apply this fault."""
        edit = [self.file, self.find, self.replace] if self.file else [self.find, self.replace]
        return {FAULT_VARIABLES[self.store]: json.dumps(edit)}


@dataclass(frozen=True)
class Test:
    program: str
    name: str


@dataclass(frozen=True)
class TestResult:
    passed: bool
    output: str


class NotCaught(Exception):
    """The reason why a fault doesn't count as caught."""


def build(suite: str) -> str:
    """Builds a suite, and returns the path of its program."""
    command = ["cargo", "test", "--test", suite, "--no-run", "--message-format", "json-render-diagnostics"]
    built = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True)
    for line in built.stdout.splitlines():
        message = json.loads(line)
        if message.get("reason") == "compiler-artifact" and message["target"]["name"] == suite:
            return message["executable"]
    raise SystemExit(f"cargo named no program for the suite {suite}")


def clean_up_on_signals() -> None:
    """Makes SIGTERM and SIGHUP run the `finally` blocks, as Ctrl-C does."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)


def run_program(command: list[str], variables: dict[str, str]) -> TestResult:
    """Runs a test program. Its servers and files are removed even after a timeout or an interrupt."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("HOURHAND_")}
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory,
        subprocess.Popen(
            command,
            cwd=ROOT,
            env={**inherited, **variables, "RUST_BACKTRACE": "0", "TMPDIR": directory},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            start_new_session=True,
        ) as process,
    ):
        try:
            output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    return TestResult(passed=process.returncode == 0, output=output)


def load_faults(store: str) -> list[Fault]:
    entries = json.loads((HERE / FAULT_FILES[store]).read_text())
    return [Fault(store, **entry) for entry in entries]


@functools.cache
def tests_of(store: str) -> dict[str, Test]:
    """Builds the suites of a store, and returns their tests by name."""
    tests: dict[str, Test] = {}
    for suite, modules in SUITES[store].items():
        program = build(suite)
        listing = run_program([program, "--list"], {}).output
        for module in modules:
            names = re.findall(rf"^({module}::\S+): test$", listing, re.MULTILINE)
            if not names:
                raise SystemExit(f"{suite} has no tests in {module}: update SUITES")
            tests.update({name: Test(program, name) for name in names})

    for name in SKIP + BASIC_TESTS:
        if name not in tests:
            raise SystemExit(f"{store} has no test {name}: update SKIP or BASIC_TESTS")
    return {name: test for name, test in tests.items() if name not in SKIP}


@functools.cache
def run_test(test: Test, fault: Fault | None) -> TestResult:
    variables = fault.variables() if fault else {}
    # Some faults show only late in a run of the model. Other random tests would draw new seeds at full size.
    if test.name.startswith(MODEL_TEST_PREFIX):
        variables["HOURHAND_TEST_FULL"] = "1"

    try:
        return run_program([test.program, "--exact", test.name], variables)
    except subprocess.TimeoutExpired:
        raise NotCaught(f"TIMEOUT: {test.name} ran for more than {TIMEOUT_SECONDS} s") from None


def search_order(fault: Fault) -> list[Test]:
    """The recorded test, then the tests that catch other faults of the same rule, then the rest."""
    related = {other.caught_by for other in load_faults(fault.store) if other.rule == fault.rule}
    tests = tests_of(fault.store).values()
    return sorted(tests, key=lambda test: (test.name != fault.caught_by, test.name not in related))


def catches(test: Test, fault: Fault) -> bool:
    """Whether the test fails with the fault. Raises NotCaught if the failure proves nothing."""
    with_fault = run_test(test, fault)
    if with_fault.passed:
        return False
    if INVALID_CODE.search(with_fault.output):
        raise NotCaught(f"INVALID: the fault doesn't fit the code\n{with_fault.output}")

    without_fault = run_test(test, None)
    if not without_fault.passed:
        raise NotCaught(f"UNPROVEN: {test.name} also fails without a fault\n{without_fault.output}")

    tests = tests_of(fault.store)
    if not any(run_test(tests[name], fault).passed for name in BASIC_TESTS):
        raise NotCaught("BROKEN: every basic test fails, which proves nothing")
    return True


def find_catching_test(fault: Fault) -> Test:
    for test in search_order(fault):
        if catches(test, fault):
            return test
    raise NotCaught("SURVIVED")


def main() -> int:
    clean_up_on_signals()
    faults = [fault for store in FAULT_FILES for fault in load_faults(store)]
    wanted = [fault for fault in faults if all(word in str(fault) for word in sys.argv[1:])]

    not_caught = 0
    to_record = 0
    for fault in wanted:
        try:
            test = find_catching_test(fault)
        except NotCaught as reason:
            not_caught += 1
            print(f"{fault}: {reason}", flush=True)
            continue

        print(f"{fault}: caught by {test.name}", flush=True)
        if test.name != fault.caught_by:
            to_record += 1
            print(f'  record in {FAULT_FILES[fault.store]}: "caught_by": "{test.name}"', flush=True)

    print(f"{len(wanted)} faults, {not_caught} not caught, {to_record} names to record")
    return 1 if not_caught or not wanted else 0


if __name__ == "__main__":
    sys.exit(main())
