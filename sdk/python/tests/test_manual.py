"""The code of docs/handlers-python.md works."""

import re
import sys
from pathlib import Path
from types import ModuleType

PAGE = Path(__file__).parents[3] / "docs/handlers-python.md"


def test_the_tests_of_the_page_pass_with_its_handlers(monkeypatch):
    module = ModuleType("handlers")
    monkeypatch.setitem(sys.modules, "handlers", module)
    for block in re.findall("```python\n(.*?)```", PAGE.read_text(), re.DOTALL):
        exec(block, vars(module))
    tests = [test for name, test in vars(module).items() if name.startswith("test_")]
    assert tests
    for test in tests:
        test()
