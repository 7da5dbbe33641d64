"""Celery's whole job in Hourhand's receiver, as a WSGI application."""

from charge import charge_order
from hourhand.receiver import ReceivedJob, Receiver

receiver = Receiver()


@receiver.handler("order_charge")
def order_charge(payload: dict, job: ReceivedJob) -> None:
    charge_order(payload, job.id)


application = receiver.wsgi()
