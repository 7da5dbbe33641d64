"""What the sandbox can't do, and the errors that say so. The build checks names; the rest raises when it is called."""

import errno
from typing import Any, NoReturn

from .boot import WITHOUT_PACKAGE, call_stack, is_project_file
from .refusal_log import refusal_log

SOCKET = "a socket, and a handler has none"
THREAD = "a thread, and a handler has only one"
PROCESS = "another process, and a handler can't start one"
USE_HTTP = "Use job.http, requests or httpx for HTTP, job.sql for a database, or else a webhook receiver"
USE_TASKS = "Do the steps in turn, use asyncio.gather, or enqueue a job for each"
USE_SERVICE = "Use a Python package, or call a service over HTTP"
ADVICE_FOR_OWN_CODE = {SOCKET: USE_HTTP, THREAD: USE_TASKS, PROCESS: USE_SERVICE}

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
    "asyncio.create_subprocess_exec asyncio.create_subprocess_shell": f"{PROCESS}. {USE_SERVICE}",
    "concurrent.futures.ThreadPoolExecutor threading.Thread threading.Timer": f"{THREAD}. {USE_TASKS}",
    "concurrent.futures.ProcessPoolExecutor multiprocessing os.fork os.popen os.system "
    "subprocess": f"{PROCESS}. {USE_SERVICE}",
}
_BY_NAME = {name: need for names, need in NEEDS.items() for name in names.split()}


def check(dotted: str) -> str | None:
    """Why code that uses this name can't work."""
    parts = dotted.split(".")
    names = (".".join(parts[: end + 1]) for end in range(len(parts)))
    return next((f"{name} needs {_BY_NAME[name]}" for name in names if name in _BY_NAME), None)


def _reason(need: str) -> str:
    """The user can't change the code of a package, so a package gets other advice."""
    package = refusal_log.calling_package()
    if package:
        return f"{package} needs {need}. Configure {package} to do without, {WITHOUT_PACKAGE}"
    return f"the code needs {need}. {ADVICE_FOR_OWN_CODE[need]}"


def _is_importing_package() -> bool:
    for frame in call_stack():
        if is_project_file(frame.f_code.co_filename):
            return False
        if frame.f_code.co_name == "<module>":
            return True
    return False


def _refuse_thread(*_: object, **__: object) -> NoReturn:
    raise RuntimeError(refusal_log.add(_reason(THREAD)))


def _refuse_network(*_: object, **__: object) -> NoReturn:
    raise OSError(refusal_log.add(_reason(SOCKET)))


def _refuse_socket(*_: object, **__: object) -> NoReturn:
    """During its import, a package makes a socket to probe for a feature, as urllib3 does for IPv6."""
    reason = _reason(SOCKET)
    if not _is_importing_package():
        refusal_log.add(reason)
    raise OSError(reason)


def _refuse_process(*_: object, **__: object) -> NoReturn:
    raise OSError(errno.ENOTSUP, refusal_log.add(_reason(PROCESS)))


def of_subprocess(subprocess: Any) -> list[tuple[Any, str, Any]]:
    return [(subprocess.Popen, "__init__", _refuse_process)]


def install() -> None:
    """The errors have the types that libraries expect, so those that can do without go on."""
    import _thread
    import select
    import socket
    import threading

    # The import of `selectors` would try it out, and the snapshot can't wait for anything.
    select.__dict__.pop("poll", None)
    socket.socket.__init__ = _refuse_socket
    for name in ("getaddrinfo", "gethostbyname", "socketpair"):
        setattr(socket, name, _refuse_network)

    real_wait = threading.Condition.wait

    def wait(self: threading.Condition, timeout: float | None = None) -> bool:
        """Events, queues and futures wait here. Without a timeout, the C library would trap."""
        return _refuse_thread() if timeout is None else real_wait(self, timeout)

    _thread.start_new_thread = _refuse_thread
    threading.Thread.start = _refuse_thread
    threading.Condition.wait = wait
