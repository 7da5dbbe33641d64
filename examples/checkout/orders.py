"""The shop's transactions. Each function is safe to repeat, and returns the order's state."""

import os

import psycopg
from hourhand.client import Outbox

TIMEOUT = os.environ.get("ORDER_TIMEOUT", "30m")


class NotInStock(Exception):
    pass


def place(db: psycopg.Connection, order: str, product: str, quantity: int) -> str | None:
    """Reserves the stock and schedules the order's timeout: both or neither."""
    with db.transaction():
        new = db.execute(
            "insert into orders (id, product, quantity) values (%s, %s, %s) on conflict (id) do nothing",
            (order, product, quantity),
        )
        if new.rowcount:
            reserve = "update products set stock = stock - %s where id = %s and stock >= %s"
            if not db.execute(reserve, (quantity, product, quantity)).rowcount:
                raise NotInStock
            db.execute("insert into events (order_id, event) values (%s, 'placed')", (order,))
            Outbox(db).enqueue("order_close", {"id": order}, id=f"order-{order}", delay=TIMEOUT)
        return state(db, order)


def pay(db: psycopg.Connection, order: str) -> str | None:
    """Takes the payment, unless the order is closed."""
    with db.transaction():
        # The handler has the same condition, so only the first of the two updates changes the order.
        taken = db.execute("update orders set state = 'paid' where id = %s and state = 'unpaid'", (order,))
        if taken.rowcount:
            db.execute("insert into events (order_id, event) values (%s, 'paid')", (order,))
            Outbox(db).cancel(f"order-{order}")
        return state(db, order)


def state(db: psycopg.Connection, order: str) -> str | None:
    """`None` if there is no such order."""
    row = db.execute("select state from orders where id = %s", (order,)).fetchone()
    return row[0] if row else None
