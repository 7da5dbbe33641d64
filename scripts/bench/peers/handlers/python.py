"""What Celery's job does, with the client of the library."""

from typing import Any

from hourhand import Job, handler


@handler
def fetch(asks: list[dict[str, Any]], job: Job) -> None:
    ask = asks[0]
    job.http.request(ask["method"], ask["url"], headers=dict(ask["headers"]), body=ask["body"]).raise_for_status()
