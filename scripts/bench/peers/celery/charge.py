"""The whole job: what ../handlers/python_whole.py does. Each statement is prepared, and commits by itself."""

import os
import threading
from typing import Literal

import psycopg
import requests
import stripe
from pydantic import BaseModel, Field, NonNegativeInt, PositiveInt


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


session = requests.Session()
session.trust_env = False
stripe.ca_bundle_path = os.environ["SSL_CERT_FILE"]
stripe.enable_telemetry = False
client = stripe.StripeClient("bench", base_addresses={"api": os.environ["BENCH_API"]}, max_network_retries=0,
                             http_client=stripe.RequestsClient(session=session))
payments = client.v1.payment_intents
thread = threading.local()


def charge_order(payload: object, job_id: str) -> None:
    charge = Charge.parse_obj(payload)
    if not hasattr(thread, "shop"):
        thread.shop = psycopg.connect(os.environ["BENCH_DATABASE"], autocommit=True, prepare_threshold=0)
    order = thread.shop.execute("select customer, cents from orders where id = %s", [charge.id]).fetchone()
    if order is None:
        raise LookupError(f"there is no order {charge.id}")
    customer, cents = order
    payment = payments.create({"amount": cents, "currency": charge.currency, "customer": customer, "payment_method": charge.card,
                               "receipt_email": charge.email, "confirm": True}, {"idempotency_key": job_id})
    thread.shop.execute("update orders set payment = %s, paid_at = now() where id = %s", [payment.id, charge.id])
