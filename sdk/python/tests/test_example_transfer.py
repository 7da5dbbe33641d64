"""The saga of examples/workflows/transfer.py, in a TestHost with a SQLite database."""

import runpy
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from hourhand import HttpError
from hourhand.testing import Answer, Run, SentRequest, SentStatement, TestHost

EXAMPLE = Path(__file__).parents[3] / "examples/workflows/transfer.py"
TIMEOUT = 0


@pytest.fixture(autouse=True)
def bank_url(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BANK_URL", "https://bank.example.com")


def run_transfer(cents: int, statuses: list[int], events: dict[str, object]) -> tuple[Run, int]:
    """Returns the run, and the balance of an account that had 100 cents."""
    transfer = runpy.run_path(str(EXAMPLE))["transfer"]
    answers = iter(statuses)

    def bank(request: SentRequest) -> Answer:
        status = next(answers)
        if status == TIMEOUT:
            raise HttpError("timed_out", "no response")
        return Answer(status)

    def shop(statement: SentStatement) -> int:
        parameters = {str(number): value for number, value in enumerate(statement.parameters, 1)}
        return db.execute(statement.text, parameters).rowcount

    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("create table accounts as select 'ada' as id, 100 as cents")
        host = TestHost(http=bank, sql=shop, events=events, max_attempts=2)
        run = host.run(transfer, {"from": "ada", "to": "grace", "cents": cents})
        return run, db.execute("select cents from accounts").fetchone()[0]


def test_a_retried_deposit_keeps_its_key() -> None:
    run, balance = run_transfer(30, [503, 201], {})
    assert (run.result, balance) == ("transferred", 70)

    first, second = run.requests
    assert first.header("idempotency-key")
    assert first == second


def test_a_refusal_undoes_the_debit() -> None:
    run, balance = run_transfer(30, [422], {})
    assert (run.result, balance) == ("refunded", 100)
    assert [step.name for step in run.steps] == ["debit", "deposit", "refund"]


@pytest.mark.parametrize("statuses", [[TIMEOUT, 503], [TIMEOUT, 422]])
def test_an_unknown_outcome_waits_for_a_verdict(statuses: list[int]) -> None:
    run, balance = run_transfer(30, statuses, {"confirmed": lambda timeouts: True if timeouts == 2 else None})
    assert (run.result, balance) == ("transferred", 70)

    run, balance = run_transfer(30, statuses, {"rejected": None})
    assert (run.result, balance) == ("refunded", 100)


def test_a_wrong_amount_moves_no_money() -> None:
    run, balance = run_transfer(101, [], {})
    assert (run.result, balance) == ("insufficient funds", 100)

    run, balance = run_transfer(-1, [], {})
    assert (run.outcome, balance) == ("permanent", 100)
