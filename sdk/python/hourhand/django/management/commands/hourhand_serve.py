# pyright: basic
"""`manage.py hourhand_serve`."""

from typing import Any

from django.core.management import BaseCommand, CommandError

from ....receiver._receiver import SLOTS
from ....receiver._server import LISTEN
from ...receiver import TaskReceiver


class Command(BaseCommand):
    help = "Runs the tasks that Hourhand's runners post to this port. At SIGTERM, it finishes the running tasks."

    def add_arguments(self, parser: Any) -> None:
        parser.add_argument("--listen", default=LISTEN, metavar="HOST:PORT", help="Default: %(default)s.")
        parser.add_argument("--slots", default=SLOTS, type=int, help="Tasks that run at once. Default: %(default)s.")

    def handle(self, *_: object, **options: Any) -> None:
        try:
            TaskReceiver(slots=options["slots"]).serve(options["listen"])
        except (OSError, ValueError) as error:
            raise CommandError(f"cannot serve at {options['listen']}: {error}") from None
