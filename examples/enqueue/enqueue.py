"""Enqueues jobs over HTTP, with the standard library of Python 3.10 or newer alone: copy enqueue() into your service.

HOURHAND_TOKEN is what `hourhand token add NAME --role enqueue` prints. HOURHAND_URL is the runner's address.
"""

import http.client
import json
import os
import sys
import time
import urllib.parse
import uuid

URL = urllib.parse.urlsplit(os.environ.get("HOURHAND_URL", "http://127.0.0.1:7676").rstrip("/"))
HEADERS = {"Authorization": f"Bearer {os.environ.get('HOURHAND_TOKEN', '')}", "Content-Type": "application/json"}
ANSWER_WITHIN_S = 5
GIVE_UP_AFTER_S = 30


def enqueue(kind: str, payload: object, delay: str = "0", id: str | None = None) -> dict[str, str]:
    """Enqueues a job that is due after `delay`, such as "30m". Returns its id and the result: created, or kept if there was one.

    While Hourhand is busy or out of reach, the call is repeated. The id makes that safe: the job is enqueued once.
    """
    id = id or str(uuid.uuid4())
    job = json.dumps({"kind": kind, "payload": payload, "delay": delay, "id": id})
    connect = http.client.HTTPSConnection if URL.scheme == "https" else http.client.HTTPConnection
    give_up = time.monotonic() + GIVE_UP_AFTER_S
    while True:
        repeat, wait_s = True, 1
        connection = connect(URL.netloc, timeout=ANSWER_WITHIN_S)
        try:
            connection.request("POST", f"{URL.path}/v1/jobs", job, HEADERS)
            response = connection.getresponse()
            answer = json.load(response)
            if response.status < 300:
                return answer
            why = answer["detail"]
            repeat = response.status == 429 or response.status >= 500
            wait_s = max(wait_s, int(response.headers.get("Retry-After", 0)))
        except (OSError, http.client.HTTPException, ValueError, KeyError) as error:
            why = f"no answer from Hourhand: {error!r}"
        finally:
            connection.close()
        if not repeat or time.monotonic() + wait_s > give_up:
            raise RuntimeError(f"job {id}: {why}")
        time.sleep(wait_s)


if __name__ == "__main__":
    order = int(sys.argv[1]) if len(sys.argv) > 1 else 54
    done = enqueue("order_close", {"id": order, "state": "unpaid", "pay_by_ms": 0}, "30m", f"order-{order}")
    print(done["id"], done["result"])
