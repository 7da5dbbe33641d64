"""The stand-in for jiter agrees with jiter."""

import json
from types import ModuleType

import jiter
import pytest

from hourhand.build import jiter as stand_in

VALUE = {"a": [1, -2.5e-30, True, False, None, [], {}], 'é"\\': {"text": "🍵\n\\u12 ü", "list": [["x"], {"y": 10}]}}


def parsed(module: ModuleType, text: str, mode: object) -> object:
    try:
        return module.from_json(text.encode(), partial_mode=mode, allow_inf_nan=False)
    except ValueError:
        return ValueError


@pytest.mark.parametrize("mode", [False, True, "trailing-strings"])
def test_each_beginning_of_a_text_has_the_same_value(mode: object) -> None:
    valid = [json.dumps(VALUE), json.dumps(VALUE, indent=1, ensure_ascii=False), '"ab"', "-1.5"]
    beginnings = [text[:end] for text in valid for end in range(len(text) + 1)]
    for text in [*beginnings, "Sorry", "[1] x", "[NaN]", "[1,]", '{"a" 1}', "{1: 2", '{"a": x}', "[1 2]"]:
        assert parsed(stand_in, text, mode) == parsed(jiter, text, mode), text
