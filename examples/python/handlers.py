"""Charges an order through Stripe, and returns its receipt: {"order": 7, "card": "pm_card_visa"}"""

import stripe
from hourhand import Job, Permanent, handler
from jinja2 import Template
from pydantic import BaseModel, Field, PositiveInt

API = "https://api.stripe.com"
RECEIPT = Template("<p>Thank you, {{ customer }}. You paid {{ euros }} EUR for order {{ id }}.</p>", autoescape=True)


class Charge(BaseModel):
    order: PositiveInt
    card: str = Field(regex="^pm_")


# The runner adds the real key to each request, and retries failed jobs.
client = stripe.StripeClient("set-by-the-runner", base_addresses={"api": API}, max_network_retries=0)
# Stripe imports its modules on first use. Here that happens once, in the build, and not in each job.
payments = client.v1.payment_intents


@handler(payload=Charge.parse_obj, timeout="20s")
def order_charge(charge: Charge, job: Job) -> dict[str, str]:
    order = job.sql("shop").optional("select id, customer, cents from orders where id = $1", charge.order)
    if order is None:
        raise Permanent(f"there is no order {charge.order}")
    receipt = RECEIPT.render(order, euros=f"{order['cents'] / 100:.2f}")
    try:
        payment = payments.create(
            {
                "amount": order["cents"],
                "currency": "eur",
                "payment_method": charge.card,
                "confirm": True,
                "off_session": True,
            },
            # The id is the same for every attempt, so a retry doesn't charge again.
            {"idempotency_key": job.idempotency_key},
        )
    except stripe.CardError as error:
        raise Permanent(error.user_message or "the card was declined") from error
    return {"payment": payment.id, "receipt": receipt}
