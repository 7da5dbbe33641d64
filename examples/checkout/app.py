"""The shop's HTTP service. Usage: app.py HOST:PORT"""

import json
import os
import re
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg

import orders

SHOP_URL = os.environ["SHOP_URL"]
ROUTE = re.compile(r"/orders/([A-Za-z0-9-]{1,64})(/payment)?")
BAD_ORDER = {"error": "expected JSON with a product, and a quantity from 1"}


def answer(db: psycopg.Connection, method: str, path: str, body: bytes) -> tuple[int, dict[str, str]]:
    route = ROUTE.fullmatch(path)
    match method, route.groups() if route else None:
        case "GET", (str(order), None):
            state = orders.state(db, order)
        case "PUT", (str(order), None):
            match json.loads(body):
                case {"product": str(product), "quantity": quantity} if type(quantity) is int and quantity > 0:
                    state = orders.place(db, order, product, quantity)
                case _:
                    return 400, BAD_ORDER
        case "POST", (str(order), "/payment"):
            state = orders.pay(db, order)
            if state in ("closed", "sold out"):
                return 409, {"error": f"the order is {state}"}
            # An order is still unpaid if its stock was reserved a moment after the payment's update.
            if state in ("new", "unpaid"):
                return 503, {"error": "the stock is not reserved yet: repeat the request"}
        case _:
            return 404, {"error": "no such route"}
    return (200, {"id": order, "state": state}) if state else (404, {"error": "no such order"})


class Requests(BaseHTTPRequestHandler):
    def respond(self) -> None:
        try:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            # A transaction has committed before its answer is sent.
            with psycopg.connect(SHOP_URL, autocommit=True) as db:
                status, reply = answer(db, self.command, self.path, body)
        except (json.JSONDecodeError, UnicodeError, psycopg.DataError):
            status, reply = 400, BAD_ORDER
        except psycopg.errors.ForeignKeyViolation:
            status, reply = 409, {"error": "no such product"}
        except Exception as error:
            self.log_error("%r", error)
            status, reply = 500, {"error": "the request failed, and is safe to repeat"}
        text = (json.dumps(reply) + "\n").encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    do_GET = do_PUT = do_POST = respond


if __name__ == "__main__":
    host, port = sys.argv[1].split(":")
    ThreadingHTTPServer.request_queue_size = 128
    server = ThreadingHTTPServer((host, int(port)), Requests)
    print(f"listening on {host}:{server.server_port}", file=sys.stderr)
    server.serve_forever()
