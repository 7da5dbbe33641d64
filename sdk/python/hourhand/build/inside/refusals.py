"""What the sandbox can't do, and the errors that say so. The build checks names; the rest raises when it is called."""

import sys
from collections.abc import Callable
from typing import NoReturn

from .boot import PACKAGES

SOCKET = "a socket, and a handler has none"
USE_HTTP = "Use job.http, requests or httpx for HTTP, and job.sql for a database"
THREAD = "a thread, and a handler has only one. Do the steps in turn, use asyncio.gather, or enqueue a job for each"
PROCESS = "another process, and a handler can't start one. Use a Python package, or call a service over HTTP"

# A name is listed only if it is useless without the thing. A package that can open a socket may never do it.
NEEDS = {
    "aiomysql asyncpg MySQLdb mysql.connector pg8000 psycopg pymysql": f"{SOCKET}. Use job.sql for a database",
    "aioredis pymemcache redis valkey": f"{SOCKET}. Keep data in job.state, or in a database with job.sql",
    "aiokafka amqp kafka kombu nats pika": f"{SOCKET}. Use job.enqueue, or the broker's HTTP API",
    "hashlib.scrypt": "OpenSSL, and the sandbox has none. Use hashlib.pbkdf2_hmac, or compute it in the application",
    "hourhand.client": f"{SOCKET}. Use job.enqueue, and import the client only in the application",
    "hourhand.django hourhand.receiver hourhand.sqlalchemy": f"{SOCKET}. Import it only in the application",
    "aiosmtplib imaplib poplib smtplib": f"{SOCKET}. Use the HTTP API of a mail service",
    "aiohttp cassandra ftplib http.server.HTTPServer ldap3 paramiko pymongo.MongoClient socket.create_connection "
    "socket.create_server socket.socket socketserver websocket websockets": f"{SOCKET}. {USE_HTTP}",
    "asyncio.open_connection asyncio.start_server": f"{SOCKET}. {USE_HTTP}",
    "asyncio.create_subprocess_exec asyncio.create_subprocess_shell": PROCESS,
    "concurrent.futures.ThreadPoolExecutor threading.Thread threading.Timer": THREAD,
    "concurrent.futures.ProcessPoolExecutor multiprocessing os.fork os.popen os.system subprocess": PROCESS,
}
_BY_NAME = {name: need for names, need in NEEDS.items() for name in names.split()}


def check(dotted: str) -> str | None:
    """Why code that uses this name can't work."""
    parts = dotted.split(".")
    names = (".".join(parts[: end + 1]) for end in range(len(parts)))
    return next((f"{name} needs {_BY_NAME[name]}" for name in names if name in _BY_NAME), None)


def package_of(filenames: list[str]) -> str | None:
    """The innermost package in a stack that begins with its innermost frame. A file of the project ends the search."""
    for filename in filenames:
        if filename.startswith(f"{PACKAGES}/"):
            return filename.split("/")[2].removesuffix(".py")
        if not filename.startswith(("/", "<")):
            break
    return None


def _refuse(kind: type[Exception], need: str) -> Callable[..., NoReturn]:
    def refuse(*_: object, **__: object) -> NoReturn:
        filenames: list[str] = []
        frame = sys._getframe(1)  # pyright: ignore[reportPrivateUsage]
        while frame:
            if frame.f_globals is not globals():
                filenames.append(frame.f_code.co_filename)
            frame = frame.f_back
        raise kind(f"{package_of(filenames) or 'the code'} needs {need}")

    return refuse


def install() -> None:
    """The errors have the types that libraries expect, so those that can do without go on."""
    import select
    import socket
    import threading

    # The import of `selectors` would try it out, and the snapshot can't wait for anything.
    select.__dict__.pop("poll", None)
    no_socket = _refuse(OSError, f"{SOCKET}. {USE_HTTP}")
    socket.socket.__init__ = no_socket
    for name in ("getaddrinfo", "gethostbyname", "socketpair"):
        setattr(socket, name, no_socket)
    no_thread = _refuse(RuntimeError, THREAD)
    real_wait = threading.Condition.wait

    def wait(self: threading.Condition, timeout: float | None = None) -> bool:
        """Events, queues and futures wait here. Without a timeout, the C library would trap."""
        return no_thread() if timeout is None else real_wait(self, timeout)

    threading.Thread.start = no_thread
    threading.Condition.wait = wait
