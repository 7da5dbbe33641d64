"""The measurement of whole jobs: each checks its payload, reads an order, charges it over HTTPS, and updates it."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import urlencode

import posts
import updates
from nginx import Nginx
from postgres import Postgres
from processes import Failure, Redis, free_port, run
from queues import GUESTS, ROOT, Hourhand, Job, Peer

RUST_MODULE = GUESTS / "order_charge.wasm"
SQLX_MODULE = ROOT / "target/ecosystem/wasm32-wasip2/release/order_charge_sqlx.wasm"
RUST_MODULES = {"rust_whole": RUST_MODULE, "rust_sqlx": SQLX_MODULE}
# The handlers in TypeScript and Python have this port in their code, because Stripe's client gets its address during the build.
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
REQUEST = {"amount": 1250, "currency": "eur", "customer": "cus_ada", "payment_method": "pm_card_visa", "receipt_email": "ada@example.com",
           "confirm": True}
JSON_BYTES = len(json.dumps(REQUEST, separators=(",", ":")))
# Stripe's client sends a form.
FORM_BYTES = len(urlencode(REQUEST))
BODY_BYTES = {"rust_whole": JSON_BYTES, "rust_sqlx": JSON_BYTES, "javascript_whole": JSON_BYTES, "javascript_receiver": JSON_BYTES,
              "python_whole": FORM_BYTES, "python_receiver": FORM_BYTES, "rust_receiver": JSON_BYTES}


@dataclass(frozen=True, kw_only=True)
class Charge(posts.Post):
    """A whole job. It runs at least once in each queue."""

    postgres: Postgres
    connections: int
    part: str

    def server(self, folder: Path) -> Nginx:
        port = PORT if self.part in ("javascript_whole", "python_whole") else free_port()
        return Nginx(folder / "nginx", self.scheme, self.authority, port, json.dumps(PAYMENT))

    def to(self, port: int) -> Job:
        post = super().to(port)
        api = f"https://127.0.0.1:{port}"
        env = post.env | {"BENCH_API": api, "BENCH_DATABASE": self.postgres.url, "BENCH_CONNECTIONS": str(self.connections)}
        manifest = post.manifest + 'allow.sql.shop = "autocommit"\n'
        settings = post.settings + updates.SETTINGS % (self.postgres.url, self.connections, "false")

        if self.part in RUST_MODULES:
            return Job(RUST_MODULES[self.part].stem, PAYLOAD, manifest + f'allow.env.API = "{api}"\n', env, settings)
        return Job(post.kind, PAYLOAD, manifest, env, settings)

    @contextmanager
    def orders(self, count: int) -> Iterator[None]:
        """A new database with so many orders. Afterwards, each must have the payment's id, which only nginx's answer contains."""
        self.postgres.renew(ORDERS, f"insert into orders select n, 'cus_ada', 1250 from generate_series(0, {count - 1}) n",
                            "vacuum analyze orders", "checkpoint")
        yield
        paid = int(self.postgres.ask(f"select count(paid_at) from orders where payment = '{PAYMENT['id']}'"))
        if paid != count:
            raise Failure(f"expected {count} paid orders, got {paid}")


def build_sqlx_module() -> Path:
    run(["scripts/build/ecosystem.sh", "wasm32-wasip2", "--release", "--package", SQLX_MODULE.stem], ROOT, patience_s=1_200)
    return SQLX_MODULE


def charge(part: str, authority: Path, postgres: Postgres, connections: int) -> Charge:
    return Charge("https", authority, body_bytes=BODY_BYTES[part], postgres=postgres, connections=connections, part=part)


def rate(queue: Hourhand | Peer, redis: Redis, job: Charge, count: int) -> dict[str, float]:
    """The same figures as for a job that only POSTs."""
    if isinstance(queue, Peer):
        queue = replace(queue, posting=queue.charging)
    with job.orders(count):
        return posts.rate(queue, redis, job, count)
