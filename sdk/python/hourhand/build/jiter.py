"""Stands in for the C extension `jiter` in a module. `openai` and `anthropic` read unfinished JSON with it."""

import json
import re
from typing import Any

_STRING = r'"[^"\\]*(?:\\.[^"\\]*)*"'
_CUT_ESCAPE = r"(\\\\)|(\\u[dD][89abAB]\w\w)?(\\|\\u\w{0,3})?$"
_CUT_WORD = r"(?<![\w.+-])(t|tru?|fa?|fals?|n|nul?|-|-?\d+(\.|(\.\d+)?[eE][-+]?))$"


def from_json(data: bytes, *, allow_inf_nan: bool = True, cache_mode: Any = None, partial_mode: Any = False) -> Any:
    """`cache_mode` changes no result. `int` raises ValueError for NaN and Infinity."""
    text = data.decode().lstrip()
    decoder = json.JSONDecoder(parse_constant=None if allow_inf_nan else int)
    if partial_mode in (False, "off"):
        return decoder.decode(text)
    closers, last_item = "", 0
    for token in re.finditer(rf'{_STRING}|(".*)|[][{{}},]', text):
        if token[1]:
            ended = re.sub(_CUT_ESCAPE, r"\1", token[1]) + '"'
            text = text[: token.start()] + (ended if partial_mode == "trailing-strings" else "")
        elif token[0] in "[{,":
            closers = {"[": "]", "{": "}", ",": ""}[token[0]] + closers
            last_item = token.end()
        elif token[0] in "]}":
            closers = closers[1:]
    has_no_value = rf"\s*({_STRING}\s*:?\s*)?" if closers[:1] == "}" else r"\s*"
    if re.fullmatch(has_no_value, re.sub(_CUT_WORD, "", text[last_item:])):
        text = text[:last_item].removesuffix(",")
    return decoder.raw_decode(text + closers)[0]
