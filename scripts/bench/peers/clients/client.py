"""Times the client for Python: QUEUE SINGLES JOBS PAYLOAD. ../clients.py runs it."""

import json
import sys
import time

from hourhand.client import Client

queue = sys.argv[1]
singles = [f"{queue}-one-{n}" for n in range(int(sys.argv[2]))]
many = [f"{queue}-{n}" for n in range(int(sys.argv[3]))]
payload = json.loads(sys.argv[4])
client = Client()
seconds: dict[str, float] = {}

start = time.monotonic()
for name in singles:
    client.enqueue("noop", payload, queue=queue, id=name, delay="1h")
seconds["enqueue"] = time.monotonic() - start

start = time.monotonic()
for name in singles:
    client.cancel(name)
seconds["cancel"] = time.monotonic() - start

start = time.monotonic()
client.enqueue_many({"kind": "noop", "payload": payload, "queue": queue, "id": name, "delay": "1h"} for name in many)
seconds["enqueue_many"] = time.monotonic() - start

print(json.dumps(seconds))
