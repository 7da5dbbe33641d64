"""Run functions of your application as jobs. A webhook handler posts the jobs to a `Receiver`."""

from ._job import ReceivedJob, current_job
from ._receiver import Receiver

__all__ = ["ReceivedJob", "Receiver", "current_job"]
