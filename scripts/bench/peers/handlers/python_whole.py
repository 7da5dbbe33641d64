"""A whole job: it checks its payload, reads an order, charges it, and updates it. Celery's is ../celery/charge.py."""

import logging
from typing import Literal

import requests
import stripe
from hourhand import Job, Permanent, handler
from pydantic import BaseModel, Field, NonNegativeInt, PositiveInt

API = "https://127.0.0.1:21443"


class Item(BaseModel):
    sku: str = Field(min_length=1)
    quantity: PositiveInt


class Charge(BaseModel):
    id: NonNegativeInt
    card: str = Field(regex="^pm_")
    currency: Literal["eur", "usd"]
    email: str = Field(regex=r"^[^@\s]+@[^@\s]+$")
    items: list[Item] = Field(min_items=1)
    note: str | None = Field(None, max_length=200)


# The same settings as in Celery's worker.
session = requests.Session()
session.trust_env = False
stripe.enable_telemetry = False
logging.getLogger("stripe").setLevel(logging.WARNING)
client = stripe.StripeClient(
    "bench", base_addresses={"api": API}, max_network_retries=0, http_client=stripe.RequestsClient(session=session)
)
payments = client.v1.payment_intents


@handler(payload=Charge.parse_obj)
def fetch(charge: Charge, job: Job) -> None:
    shop = job.sql("shop")
    order = shop.optional("select customer, cents from orders where id = $1", charge.id)
    if order is None:
        raise Permanent(f"there is no order {charge.id}")
    payment = payments.create(
        {
            "amount": order["cents"],
            "currency": charge.currency,
            "customer": order["customer"],
            "payment_method": charge.card,
            "receipt_email": charge.email,
            "confirm": True,
        },
        {"idempotency_key": job.id},
    )
    shop.execute("update orders set payment = $1, paid_at = now() where id = $2", payment.id, charge.id)
