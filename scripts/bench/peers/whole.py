"""The measurement of whole jobs: each checks its payload, reads an order, charges it over HTTPS, and updates it."""

import json

# The handlers have this port in their code, because Stripe's client gets its address during the build.
PORT = 21443
PAYLOAD = json.dumps({"id": 0, "card": "pm_card_visa", "currency": "eur", "email": "ada@example.com",
                      "items": [{"sku": "tea-250", "quantity": 2}, {"sku": "cup-blue", "quantity": 1}]}, separators=(",", ":"))
ORDERS = "create table orders (id integer primary key, customer text not null, cents integer not null, payment text, paid_at timestamptz)"
# The answer of nginx: the main fields of Stripe's PaymentIntent.
PAYMENT = {"id": "pi_000000000000000000000001", "object": "payment_intent", "amount": 1250, "amount_received": 1250,
           "capture_method": "automatic", "created": 1_700_000_000, "currency": "eur", "customer": "cus_ada", "description": None,
           "last_payment_error": None, "latest_charge": "ch_000000000000000000000001", "livemode": False, "metadata": {},
           "next_action": None, "payment_method": "pm_card_visa", "payment_method_options": {"card": {"request_three_d_secure": "automatic"}},
           "payment_method_types": ["card"], "receipt_email": "ada@example.com", "status": "succeeded"}
