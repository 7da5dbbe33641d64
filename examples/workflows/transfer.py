"""A saga: debits an account, and deposits the money at a bank. It refunds only if the deposit has certainly failed.

The table, in the database `shop`:

    create table accounts (id text primary key, cents bigint not null);

The manifest, transfer.toml:

    [allow]
    sql = { shop = "write" }
    http = ["https://bank.example.com"]
    env = { BANK_URL = "https://bank.example.com" }

A payload: {"from": "ada", "to": "grace", "cents": 990}
"""

import os
from typing import Any

from hourhand import Job, Permanent, StepFailed, handler

# With these statuses, the bank has booked nothing.
REFUSALS = (400, 402, 403, 404, 422)


@handler(steps=True)
def transfer(order: dict[str, Any], job: Job) -> str:
    bank_url = os.environ["BANK_URL"]
    sender = order["from"]
    recipient = order["to"]
    cents = order["cents"]
    if cents <= 0:
        raise Permanent(f"cents: expected more than 0, got {cents}")

    if not job.step("debit", lambda: debit(job, sender, cents)):
        return "insufficient funds"

    try:
        job.step("deposit", lambda: deposit(job, bank_url, recipient, cents), catch=True)
    except StepFailed as failed:
        # After a timeout or a server error, the bank may have the money. A refund would then pay it twice.
        if failed.refused or wait_for_verdict(job) == "rejected":
            job.step("refund", lambda: refund(job, sender, cents))
            return "refunded"

    return "transferred"


def debit(job: Job, account: str, cents: int) -> bool:
    statement = "update accounts set cents = cents - $2 where id = $1 and cents >= $2"
    return job.sql("shop").execute(statement, account, cents) == 1


def deposit(job: Job, bank_url: str, account: str, cents: int) -> None:
    response = job.http.post(
        f"{bank_url}/deposits",
        json={"transfer": job.id, "account": account, "cents": cents},
        headers={"idempotency-key": job.step_key},
    )
    if response.status in REFUSALS:
        raise Permanent(f"the bank refused the deposit with status {response.status}")
    response.raise_unless_success()


def wait_for_verdict(job: Job) -> str:
    """The bank's webhook or an operator sends the event. A timeout proves nothing, so the run waits again."""
    while True:
        event = job.wait_for(["confirmed", "rejected"], timeout="30d")
        if event is not None:
            return event.name


def refund(job: Job, account: str, cents: int) -> None:
    job.sql("shop").execute("update accounts set cents = cents + $2 where id = $1", account, cents)
