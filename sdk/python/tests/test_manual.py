"""The code of the manual's pages for Python works."""

import re
import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from types import ModuleType

import sqlalchemy as sa

from hourhand.testing import FakeClient

PAGE = Path(__file__).parents[3] / "docs/handlers/python.md"


def test_the_tests_of_the_page_pass_with_its_handlers(monkeypatch):
    module = ModuleType("handlers")
    monkeypatch.setitem(sys.modules, "handlers", module)
    # The later blocks need packages such as boto3.
    page, _packages = PAGE.read_text().split("\n## Python packages\n")
    for block in re.findall("```python\n(.*?)```", page, re.DOTALL):
        exec(block, vars(module))
    tests = [test for name, test in vars(module).items() if name.startswith("test_")]
    assert tests
    for test in tests:
        test()


def test_the_examples_of_the_clients_work(monkeypatch):
    fake = FakeClient(answer=lambda job: job.payload)
    monkeypatch.setattr("hourhand.client.Client", lambda: fake)
    names = {}
    for block in re.findall("```python\n(.*?)```", (PAGE.parents[1] / "guide/clients.md").read_text(), re.DOTALL):
        exec(block, names)
    assert names["invoice"] == {"order": 7}
    names["test_a_paid_order_is_not_closed"]()
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript("create table orders (id, state); create table hourhand_outbox (action, job)")
        names["place_order"](db, 7)
        assert not db.in_transaction and db.execute("select action from hourhand_outbox").fetchall() == [("enqueue",)]


def test_the_examples_of_the_receiver_work() -> None:
    engine, metadata = sa.create_engine("sqlite://"), sa.MetaData()
    names = {"engine": engine, "metadata": metadata, "text": sa.text}
    # tests/e2e/shipping/django.rs follows the tutorial.
    page, _tutorial = (PAGE.parents[1] / "guide/receiver-python.md").read_text().split("\n## Django\n")
    exec("".join(re.findall("```python\n(.*?)```", page, re.DOTALL)), names)
    with engine.begin() as db:
        metadata.create_all(db)
        db.exec_driver_sql("create table accounts as select 0 as balance")
        names["test_ada_is_greeted"](db)
    for id in "aab":
        names["receiver"].run("app.credit", 5, id=id)
    with engine.begin() as db:
        assert db.scalar(sa.text("select balance from accounts")) == 10
