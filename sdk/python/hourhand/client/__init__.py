"""Enqueue jobs from an application: over HTTP, or in a transaction of its own database.

from hourhand.client import Client, Outbox

Client().enqueue("order_close", {"id": 7}, id="order-7", delay="30m")
Outbox(connection).enqueue("order_close", {"id": 7}, id="order-7", delay="30m")
"""

from ._async import AsyncClient
from ._client import CancelDetails, Client, Enqueued
from ._errors import ClientError, JobFailed, RequestError, ResultTimeout
from ._jobs import JobOptions, NewJob
from ._outbox import AsyncOutbox, Outbox

__all__ = [
    "AsyncClient",
    "AsyncOutbox",
    "CancelDetails",
    "Client",
    "ClientError",
    "Enqueued",
    "JobFailed",
    "JobOptions",
    "NewJob",
    "Outbox",
    "RequestError",
    "ResultTimeout",
]
