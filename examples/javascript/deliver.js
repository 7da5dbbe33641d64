// Delivers an event to a URL: {"url": "https://api.example.com/hooks", "event": {...}, "then": "delivered"}, and enqueues a job of the kind
// `then` when it has arrived. The manifest grants all that it reaches:
//   [allow]
//   http = ["https://api.example.com"]
//   state = true
//   enqueue = ["delivered"]
import { handle, Permanent, RetryAfter, retryDelay } from "./hourhand.js";
import { progress } from "hourhand:job/host@0.1.0";
import { enqueue } from "hourhand:job/jobs@0.1.0";
import { increment } from "hourhand:job/state@0.1.0";

export const handler = handle(async ({ url, event, then }, job) => {
  const origin = originOf(url);
  progress(10, `asking ${origin}`);
  const answer = await fetch(url, {
    method: "POST",
    // The same for every attempt, so that the other side can tell a repeat.
    headers: { "content-type": "application/json", "idempotency-key": job.id },
    body: JSON.stringify(event),
  });
  if (answer.status === 429) throw new RetryAfter(retryDelay(job, answer.headers.get("retry-after")), "too many requests");
  if (answer.status >= 400 && answer.status < 500) throw new Permanent(`${origin} says ${answer.status}`);
  if (!answer.ok) throw new Error(`${origin} says ${answer.status}`);
  // Both become true together with this job's completion, or not at all.
  const deliveries = increment("deliveries", 1n);
  enqueue({
    kind: then,
    priority: "normal",
    due: { tag: "in", val: 0n },
    meta: [["of", job.id]],
    payload: new TextEncoder().encode(JSON.stringify({ url })),
  });
  return { status: answer.status, deliveries: Number(deliveries) };
});

// What messages say instead of the URL: they are in the job's record, and there may be a password in the URL.
function originOf(url) {
  try {
    return new URL(url).origin;
  } catch {
    throw new Permanent("the payload's url is not a URL");
  }
}
