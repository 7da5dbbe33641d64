from hourhand.testing import Answer, TestHost

from handlers import order_charge

CHARGE = {"order": 7, "card": "pm_card_visa"}


def host(status: int, answer: object) -> TestHost:
    """A shop with one order, and a Stripe that gives this answer."""
    return TestHost(
        id="charge-7",
        sql=lambda _: [{"id": 7, "customer": "Ada", "cents": 1250}],
        http=lambda _: Answer(status, json=answer),
    )


def test_charges_the_amount_of_the_order() -> None:
    run = host(200, {"id": "pi_1", "object": "payment_intent"}).run(order_charge, CHARGE)
    assert run.result == {"payment": "pi_1", "receipt": "<p>Thank you, Ada. You paid 12.50 EUR for order 7.</p>"}
    assert run.requests[0].header("idempotency-key") == "charge-7"
    assert b"amount=1250" in run.requests[0].body


def test_a_declined_card_is_not_retried_but_an_outage_is() -> None:
    declined = host(402, {"error": {"type": "card_error", "message": "declined"}}).run(order_charge, CHARGE)
    assert (declined.outcome, declined.message) == ("permanent", "declined")
    down = host(503, {"error": {"type": "api_error", "message": "down"}}).run(order_charge, CHARGE)
    assert down.outcome == "retry"


def test_an_invalid_payload_charges_nothing() -> None:
    run = host(200, {}).run(order_charge, {"order": "seven"})
    assert (run.outcome, run.requests) == ("decode", [])
