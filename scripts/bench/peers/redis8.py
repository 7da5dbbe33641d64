"""No-op jobs on Redis 8, which ChasquiMQ needs."""

import time

from processes import Redis
from queues import HOME, ChasquiMq, Hourhand

SERVER = str(HOME / "redis8/server/bin/redis-server")
# The parts, and the delay of their jobs.
DELAYS_MS = {"redis8_due": 0, "redis8_delayed": 1_000}


def rate(queue: Hourhand | ChasquiMq, redis: Redis, count: int, delay_ms: int) -> dict[str, float]:
    """Enqueues jobs, waits until all are due, and then runs them."""
    if isinstance(queue, Hourhand):
        queue.ask(redis, "queue", "pause", queue.kind)
        bulk_per_second = queue.enqueue(redis, count, lambda _: delay_ms)
    else:
        bulk_per_second = count / queue.enqueue(redis, "bulk", count, str(delay_ms))
    time.sleep(delay_ms / 1_000)

    return {"per_second": queue.work(redis, count).per_second, "bulk_per_second": bulk_per_second}
