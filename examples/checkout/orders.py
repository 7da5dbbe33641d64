"""The shop's transactions. Each function is safe to repeat, and returns the order's state."""

import os

import psycopg
from hourhand.client import Outbox

TIMEOUT = os.environ.get("ORDER_TIMEOUT", "30m")


def place(db: psycopg.Connection, order: str, product: str, quantity: int) -> str | None:
    """Saves the order and starts its run: both or neither."""
    with db.transaction():
        new = db.execute(
            "insert into orders (id, product, quantity) values (%s, %s, %s) on conflict (id) do nothing",
            (order, product, quantity),
        )
        if new.rowcount:
            db.execute("insert into events (order_id, event) values (%s, 'placed')", (order,))
            Outbox(db).enqueue("order", {"id": order, "timeout": TIMEOUT}, id=f"order-{order}")
        return state(db, order)


def pay(db: psycopg.Connection, order: str) -> str | None:
    """Takes the payment, if the order waits for one."""
    with db.transaction():
        # The step "close" has the same condition, so only the first of the two updates changes the order.
        taken = db.execute("update orders set state = 'paid' where id = %s and state = 'unpaid'", (order,))
        if taken.rowcount:
            db.execute("insert into events (order_id, event) values (%s, 'paid')", (order,))
            Outbox(db).send("order", f"order-{order}", "paid")
        return state(db, order)


def state(db: psycopg.Connection, order: str) -> str | None:
    """`None` if there is no such order."""
    row = db.execute("select state from orders where id = %s", (order,)).fetchone()
    return row[0] if row else None
