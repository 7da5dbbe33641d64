"""An application with a function for each way in which one can end. Each run adds its job's id to the file `runs`."""

import os
import signal
import time
from pathlib import Path

from hourhand.receiver import ReceivedJob, Receiver

receiver = Receiver()


def run(job: ReceivedJob) -> None:
    with open("runs", "a") as runs:
        runs.write(f"{job.id}\n")

    if job.kind == "fails":
        raise RuntimeError("the bank is closed")
    if job.kind == "kills":
        os.kill(os.getpid(), signal.SIGKILL)
    while job.kind == "hangs" or job.kind == "slow" and not Path("slow-may-end").exists():
        time.sleep(0.05)


for kind in ("succeeds", "fails", "slow", "hangs", "kills"):
    receiver.handler(kind)(run)
