# pyright: basic
"""The app, and its system check."""

from django.apps import AppConfig
from django.core import checks
from django.db import connections, router


class HourhandConfig(AppConfig):
    name = "hourhand.django"
    label = "hourhand"


@checks.register()
def check_sqlite(**_: object) -> list[checks.CheckMessage]:
    problem = 'a transaction that reads before it writes fails with "database is locked" if a runner writes meanwhile'
    hint = 'Add "transaction_mode": "IMMEDIATE" to the OPTIONS of this database.'
    return [
        checks.Warning(problem, hint, f"DATABASES[{db.alias!r}]", "hourhand.W001")
        for db in connections.all()
        if db.vendor == "sqlite" and router.allow_migrate(db.alias, "hourhand")
        if str(db.settings_dict["OPTIONS"].get("transaction_mode")).upper() not in ("IMMEDIATE", "EXCLUSIVE")
    ]
