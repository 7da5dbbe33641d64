"""Requests as a runner sends them to a receiver."""

import base64
import hmac
import json
import time
import uuid
from typing import Any

KEY = b"0123456789abcdef"
SECRET = "whsec_" + base64.b64encode(KEY).decode()
Request = tuple[dict[str, str], bytes]


def signed(
    kind: str, last: str = '"payload":null', key: bytes = KEY, age_s: int = 0, left_s: float = 600, **fields: Any
) -> Request:
    head = {"attempt": 2, "enqueued_at": "2026-12-31T23:30:00.000Z", "id": uuid.uuid4().hex, "kind": kind}
    head |= {"max_attempts": 5, "meta": {}, "queue": "default", **fields}
    body = f"{json.dumps(head, separators=(',', ':'))[:-1]},{last}}}".encode()
    id, sent = f"msg_{head['id']}", str(int(time.time()) - age_s)
    signature = base64.b64encode(hmac.digest(key, f"{id}.{sent}.".encode() + body, "sha256")).decode()
    headers = {"webhook-id": id, "webhook-timestamp": sent, "webhook-signature": f"v1,old v1,{signature}"}
    deadline = str(int((time.time() + left_s) * 1000))
    return headers | {"hourhand-deadline": deadline, "content-length": str(len(body))}, body
