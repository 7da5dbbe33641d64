"""Gives the results of CPython on 64-bit Linux. WASI has another C library, and 32 bits."""

import random
import re
import time
from typing import Any

_DIRECTIVE = re.compile(r"%([-_0]?)([#^]?)[EO]?(.?)")
_real_strftime = time.strftime


def _strftime(format: str, *fields: Any) -> str:
    def expand(match: re.Match[str]) -> str:
        pad, case, letter = match.groups()
        known = {"k": f"{pad or '_'}H", "l": f"{pad or '_'}I", "P": "p"}.get(letter, pad + letter)
        # With the "<", only an unknown directive has an empty result.
        text = _real_strftime(f"<%{known}", *fields)
        if not text:
            return match[0]
        if letter == "P" or case + letter in ("#p", "#Z"):
            return text[1:].lower()
        return text[1:].upper() if case else text[1:]

    # One unknown directive empties the result of a whole run of ASCII.
    return (format.isascii() and _real_strftime(format, *fields)) or _DIRECTIVE.sub(expand, format)


def _length(items: Any) -> int:
    """`len` overflows for `random.sample(range(10**10), 2)`."""
    return items.index(items[-1]) + 1 if type(items) is range and items else len(items)


def install() -> None:
    time.strftime = _strftime
    random.__dict__["len"] = _length
