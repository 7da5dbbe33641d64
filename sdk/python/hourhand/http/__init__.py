"""HTTP requests of a handler. The runner sends them, and only to the targets that the manifest allows."""

from ._client import Http
from ._error import HttpError
from ._response import Response

__all__ = ["Http", "HttpError", "Response"]
