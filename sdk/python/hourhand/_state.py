"""What the jobs of a kind remember."""

from typing import Any

from . import _host
from ._failures import Refused, asked
from ._values import from_json, text, to_json, whole


class State:
    """Entries by key, which the manifest grants with `state`. Changes are committed together with the job's completion.

    If somebody else has changed an entry that this job read, the job runs again. This uses no attempt.
    """

    def __init__(self, prefix: str = "") -> None:
        self._prefix = prefix

    def of(self, scope: str) -> "State":
        """The entries of one thing: the key `visits` of the scope `customer-7` is `customer-7/visits`."""
        escaped = text("scope", scope).replace("%", "%25").replace("/", "%2F")
        return State(f"{self._prefix}{escaped}/")

    def get(self, key: str, default: object = None) -> Any:
        """The entry, read as JSON, or `default` if there is none."""
        data = self.get_bytes(key)
        try:
            return default if data is None else from_json(data)
        except ValueError as error:
            raise Refused("invalid", f"the state entry {self._key(key)!r} is no JSON: {error}. Use get_bytes") from None

    def get_bytes(self, key: str) -> bytes | None:
        return asked(_host.state.get, self._key(key))

    def set(self, key: str, value: object) -> None:
        """Writes the value as JSON."""
        self.set_bytes(key, to_json(value))

    def set_bytes(self, key: str, value: bytes) -> None:
        asked(_host.state.set, self._key(key), bytes(memoryview(value)))

    def delete(self, key: str) -> None:
        asked(_host.state.delete, self._key(key))

    def increment(self, key: str, by: int = 1) -> int:
        """Adds to a whole number (none counts as 0), and returns the sum.

        Any number of jobs can add at once, and the sum is then only about right. For the exact number, also call `get`.
        """
        return asked(_host.state.increment, self._key(key), whole("by", by, -(2**63), 2**63 - 1))

    def _key(self, key: str) -> str:
        return self._prefix + text("key", key)
