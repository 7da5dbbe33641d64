"""Runs jobs of the kind `greet`."""

from hourhand import Job, Permanent, log


class Handler(Job):
    def run(self, order, job):
        if not isinstance(order, dict) or not order.get("name"):
            raise Permanent("the name is empty")
        log(f"attempt {job.attempt} of {job.max_attempts}")
        return {"text": f"hello, {order['name']}"}
