"""The HTTP client for asyncio."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from ._client import Client

P = ParamSpec("P")
T = TypeVar("T")


async def in_thread(function: Callable[[], T]) -> T:
    """A thread for each call: a few long waits would use up the pool of `asyncio.to_thread`."""
    future: Future[T] = Future()

    def run() -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(function())
            except BaseException as error:
                future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(future)


def _coroutine(
    method: Callable[Concatenate[Client, P], T],
) -> Callable[Concatenate["AsyncClient", P], Coroutine[Any, Any, T]]:
    @wraps(method)
    async def call(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await in_thread(lambda: getattr(self.client, method.__name__)(*args, **kwargs))

    return call


class AsyncClient:
    """The calls of a `Client` as coroutines. If a task is cancelled, its call still goes on until its own timeout."""

    def __init__(self, client: Client | None = None) -> None:
        self.client = client or Client()

    enqueue = _coroutine(Client.enqueue)
    enqueue_many = _coroutine(Client.enqueue_many)
    send = _coroutine(Client.send)
    cancel = _coroutine(Client.cancel)
    cancel_with_details = _coroutine(Client.cancel_with_details)
    reschedule = _coroutine(Client.reschedule)
    result = _coroutine(Client.result)
