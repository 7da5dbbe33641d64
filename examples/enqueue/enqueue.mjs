// Enqueues jobs over HTTP, with Node.js 20 or newer and no package: copy enqueue() into your service.
//
// HOURHAND_TOKEN is what `hourhand token add NAME --role enqueue` prints. HOURHAND_URL is the runner's address.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

const url = (process.env.HOURHAND_URL ?? "http://127.0.0.1:7676").replace(/\/+$/, "");
const headers = { Authorization: `Bearer ${process.env.HOURHAND_TOKEN}`, "Content-Type": "application/json" };
const ANSWER_WITHIN_MS = 5_000;
const GIVE_UP_AFTER_MS = 30_000;

/**
 * Enqueues a job that is due after `delay`, such as "30m". Returns its id and the result: created, or kept if there was one.
 *
 * While Hourhand is busy or out of reach, the call is repeated. The id makes that safe: the job is enqueued once.
 *
 * @param {string} kind
 * @param {unknown} payload
 * @param {{ delay?: string, id?: string }} [options]
 * @returns {Promise<{ id: string, result: string }>}
 */
async function enqueue(kind, payload, { delay = "0", id = randomUUID() } = {}) {
  const body = JSON.stringify({ kind, payload, delay, id });
  const giveUp = performance.now() + GIVE_UP_AFTER_MS;
  for (;;) {
    let [repeat, waitMs, why] = [true, 1_000, ""];
    // Not AbortSignal.timeout(): with it, Node.js may exit while a lost connection is pending.
    const call = new AbortController();
    const timer = setTimeout(() => call.abort(new Error("timeout")), ANSWER_WITHIN_MS);
    try {
      // Following a redirect could turn the POST into a GET, whose answer would look like a success.
      const request = { method: "POST", headers, body, redirect: "manual", signal: call.signal };
      const response = await fetch(`${url}/v1/jobs`, request);
      const answer = await response.json();
      if (response.ok) return answer;
      why = answer.detail;
      repeat = response.status === 429 || response.status >= 500;
      waitMs = Math.max(waitMs, Number(response.headers.get("Retry-After")) * 1_000 || 0);
    } catch (error) {
      why = `no answer from Hourhand: ${error.cause ?? error}`;
    } finally {
      clearTimeout(timer);
    }
    if (!repeat || performance.now() + waitMs > giveUp) throw new Error(`job ${id}: ${why}`);
    await sleep(waitMs);
  }
}

const order = Number(process.argv[2] ?? 54);
const payload = { id: order, state: "unpaid", pay_by_ms: 0 };
const { id, result } = await enqueue("order_close", payload, { delay: "30m", id: `order-${order}` });
console.log(id, result);
