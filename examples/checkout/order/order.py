"""An order's whole life. Each step is one transaction, which commits exactly once."""

from hourhand import Database, Job, handler


@handler(steps=True)
def order(placed: dict[str, str], job: Job) -> str:
    shop, id = job.sql("shop"), placed["id"]
    if not job.step("reserve", lambda: reserve(shop, id)):
        return "sold out"
    if job.wait_for("paid", timeout=placed["timeout"]) is None:
        # The event of a payment can come too late. The row decides: an order that is paid doesn't close.
        if job.step("close", lambda: close(shop, id)):
            return "closed"
    job.step("ship", lambda: ship(shop, id))
    return "shipped"


def reserve(shop: Database, id: str) -> bool:
    reserved = shop.execute(
        """update products set stock = stock - quantity from orders
        where orders.id = $1 and products.id = product and stock >= quantity""",
        id,
    )
    shop.execute("update orders set state = $2 where id = $1", id, "unpaid" if reserved else "sold out")
    record(shop, id, "reserved" if reserved else "sold out")
    return bool(reserved)


def close(shop: Database, id: str) -> bool:
    closed = shop.optional("update orders set state = 'closed' where id = $1 and state = 'unpaid' returning *", id)
    if closed:
        shop.execute("update products set stock = stock + $2 where id = $1", closed["product"], closed["quantity"])
        record(shop, id, "closed")
    return bool(closed)


def ship(shop: Database, id: str) -> None:
    shop.one("update orders set state = 'shipped' where id = $1 and state = 'paid' returning id", id)
    record(shop, id, "shipped")


def record(shop: Database, id: str, event: str) -> None:
    shop.execute("insert into events (order_id, event) values ($1, $2)", id, event)
