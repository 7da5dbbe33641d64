"""The application of live_upgrade.py. It runs with the Python package of the old release."""

import os

import psycopg
from hourhand import Snooze
from hourhand.receiver import ReceivedJob, Receiver

receiver = Receiver()


@receiver.handler("app.label")
def label(name: str, job: ReceivedJob) -> str:
    with psycopg.connect(os.environ["SHOP_URL"]) as shop:
        if job.first_time(shop):
            shop.execute("insert into writes (job, step) values (%s, 'webhook')", [name])
    return name


@receiver.handler("app.repeat")
def repeat(name: str, job: ReceivedJob) -> None:
    """Repeats until a new runner sends the job, so it writes twice if the versions differ in `Webhook-Id`."""
    label(name, job)
    if os.environ["RUNNER_VERSION"] == "old":
        raise Snooze("3s")
