"""Does what its payload lists, like guest-examples/fixtures/acts."""

import random
import time
import uuid

from hourhand import Job, handler

LARGE = "x" * 2_000


@handler
def acts(acts: list[list[str]], job: Job) -> str | None:
    count = 0
    ballast = []

    for act, argument in acts:
        if act == "get":
            job.http.get(argument)
        elif act == "post":
            job.http.post(argument, json=f"{job.id} {uuid.uuid4()} {random.random()} {time.time()}")
        elif act == "post_count":
            job.http.post(argument, json=count)
        elif act == "post_key":
            job.http.post(argument, body=job.idempotency_key)
        elif act == "read_count":
            count = job.state.get("count") or 0
        elif act == "write_count":
            job.state.set("count", count + 1)
        elif act == "update":
            job.sql("shop").execute("update orders set total = total + 1 where id = $1", int(argument))
        elif act == "serialize":
            job.sql("shop").execute("set transaction isolation level serializable")
            job.sql("shop").query("select count(total) from orders")
        elif act == "post_large":
            job.http.post(argument, body=LARGE)
        elif act == "write_large":
            job.state.set("large", LARGE)
        elif act == "return_large":
            return LARGE
        elif act == "enqueue":
            job.enqueue(argument)
        elif act == "select":
            job.sql("shop").query("select generate_series(1, $1::int)", int(argument))
        elif act == "disconnect":
            job.sql("shop").execute("select pg_terminate_backend(pg_backend_pid())")
        elif act == "grow":
            ballast.append(bytearray(int(argument) << 20))
        else:
            raise ValueError(act)
    return None
