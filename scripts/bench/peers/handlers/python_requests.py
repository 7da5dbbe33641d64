"""What Celery's job does, with the same `requests` session."""

from typing import Any

import requests
from hourhand import Job, handler

session = requests.Session()
session.trust_env = False


@handler
def fetch(asks: list[dict[str, Any]], job: Job) -> None:
    ask = asks[0]
    session.request(ask["method"], ask["url"], headers=dict(ask["headers"]), data=ask["body"]).raise_for_status()
