// Decides how long a job waits for the work that its handler has left.
// Waiting for a core extends the timeout, but not the deadline. So a job that runs after its deadline has time left,
// and only the runner has the exact amount.

/** How long open requests go on after the attempt has failed. */
const GRACE_MS = 1_000;
/** The share of the job's remaining time that requests get after the handler has returned. */
const LEFT_REQUESTS_SHARE = 0.8;
const AFTER_DEADLINE_MS_MIN = 1_000;

/**
 * How long open requests go on after the handler has returned.
 * @type {(remainingMs: number, remainingAtStartMs: number) => number}
 */
export function leftRequestsMs(remainingMs, remainingAtStartMs) {
  if (remainingMs > 0) return remainingMs * LEFT_REQUESTS_SHARE;
  return Math.max(remainingAtStartMs / 2, AFTER_DEADLINE_MS_MIN);
}

/**
 * How long open requests go on after a failure. It is short, because a timeout would replace the handler's error.
 * @type {(remainingMs: number, remainingAtStartMs: number) => number}
 */
export function graceMs(remainingMs, remainingAtStartMs) {
  const assumedMs = remainingMs > 0 ? remainingMs : remainingAtStartMs / 2;
  return Math.min(GRACE_MS, assumedMs / 2);
}

/**
 * An upper bound of the timeout. A job never starts before it is due, but its due time comes from the store's clock.
 * @type {(job: { dueAt: bigint, deadline: bigint }, remainingAtStartMs: number) => number}
 */
export function timeoutMsMax(job, remainingAtStartMs) {
  return Math.max(Number(job.deadline) - Number(job.dueAt), remainingAtStartMs);
}
