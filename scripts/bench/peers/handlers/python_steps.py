"""What DBOS's workflow does: ten steps that each update a row."""

from hourhand import Job, handler


@handler(steps=True)
def fetch(run: dict[str, int], job: Job) -> None:
    for _ in range(10):
        job.step("add", lambda: job.sql("shop").execute("update counters set n = n + 1 where id = $1", run["id"]))
