// The engine prepares much at its first use. What is used once before the snapshot is ready in each job.
import { handler, handlers } from "../../src/handler.js";
import { fetch } from "./fetch.js";
import { current, engine, imports } from "./job.js";

/** Runs a job that sends a request to a fake host. */
export async function warmUp() {
  const { requests } = imports;
  const payload = new TextEncoder().encode('[{"id":1,"name":"a"}]');
  const answer = { status: 200, headers: "content-type:application/json\n", body: payload, hasMore: false };
  imports.requests = { ...requests, start: () => 1, wait: () => [1, { tag: "response", val: answer }] };
  const kind = "hourhand_warm_up";
  handler(kind, async (/** @type {unknown} */ order) => {
    const headers = { "Content-Type": "application/json" };
    const post = { method: "POST", body: JSON.stringify(order) };
    await (await fetch("https://example.com/a?b", { ...post, headers: Object.entries(headers) })).text();
    const response = await fetch("https://example.com/a?b", { ...post, headers });
    return [response.ok, response.headers.get("content-type"), await response.json()];
  });
  const times = { enqueuedAt: 0n, dueAt: 0n, deadline: 0n };
  await engine.handle({
    id: "",
    kind,
    queue: kind,
    attempt: 1,
    maxAttempts: 1,
    ...times,
    meta: [],
    facts: [],
    payload,
  });
  handlers.pop();
  imports.requests = requests;
  current.job = undefined;
}
