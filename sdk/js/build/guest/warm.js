// The engine prepares much at its first use. What is used once before the snapshot is ready in each job.
/** @import { Job } from "../../types/index.js" */
import { handler, handlers } from "../../src/handler.js";
import { fetch } from "./fetch.js";
import { tracePromises } from "./internals.js";
import { current, engine, imports } from "./job.js";

const payload = new TextEncoder().encode('[{"id":1,"name":"a"}]');
const answer = { status: 200, headers: "content-type:application/json\n", body: payload, hasMore: false };
const FAKES = {
  host: { log() {} },
  jobs: { enqueue: () => "" },
  requests: { start: () => 1, wait: () => [1, { tag: "response", val: answer }] },
  sql: { run: () => ({ columns: [["id", "int8"]], values: [{ tag: "integer", val: 1n }], changed: 0n }) },
  state: { get: () => payload, set() {}, increment: () => 1n },
};

/** @type {(order: unknown, job: Job) => Promise<unknown>} */
async function useLibrary(order, job) {
  console.log("%s", job.sql("a").one`select ${1}, ${"a"}`, useBuiltIns());
  job.log.info(job.enqueue("a", order, { delay: "1s" }), new Error().stack);
  job.state.set("a", [job.state.get("a"), job.state.increment("a"), job.meta]);
  const headers = { "Content-Type": "application/json" };
  const post = { method: "POST", body: JSON.stringify(order) };
  await (await fetch("https://example.com/a?b", { ...post, headers: Object.entries(headers) })).text();
  clearTimeout(setTimeout(() => {}));
  const response = await fetch("https://example.com/a?b", { ...post, headers, signal: new AbortController().signal });
  return Promise.all([response.ok, response.headers.get("content-type"), response.json().finally(() => {})]);
}

/** Most of them are JavaScript inside the engine, which it copies at their first call. */
function useBuiltIns() {
  const text = new Date(0).toISOString().padStart(25).padEnd(26).substring(1).substr(0).concat("a".repeat(2));
  const parts = [...text.split(/T/), ...text.split("-", 2), ...text.slice(-1)].sort();
  for (const pattern of [/(T)/, /T/g, "T"]) {
    text.replace(pattern, String).replace(pattern, "$&").replace(pattern, "");
    parts.push(`${text.match(pattern)}${text.search(pattern)}`);
  }
  for (const name of ["every", "filter", "find", "findIndex", "flatMap", "forEach", "map", "reduce", "some"]) {
    Object(parts)[name](String);
  }
  const collections = [new Set(parts), new Map(parts.entries()), new URLSearchParams({ text }), text.matchAll(/T/g)];
  return [collections.flatMap((one) => Array.from(Object(one))), text.replaceAll("T", ""), (0.5).toFixed(2)];
}

const [Pattern, { exec }] = [RegExp, RegExp.prototype];
/** Patterns that are written alike share their code, while one of them lives. @type {RegExp[]} */
const compiled = [];

/** @type {(source: string, flags: string) => void} */
export function compilePattern(source, flags) {
  try {
    const pattern = new Pattern(source, flags);
    exec.call(pattern, "");
    compiled.push(pattern);
  } catch {
    // A piece of a template can look like a pattern.
  }
}

/** Runs a job against a fake host. */
export async function warmUp() {
  const real = { ...imports };
  Object.assign(imports, FAKES);
  const kind = "hourhand_warm_up";
  handler(kind, useLibrary);
  const numbers = { attempt: 1, maxAttempts: 1, enqueuedAt: 0n, dueAt: 0n, deadline: 0n };
  await engine.handle({ id: "", kind, queue: kind, ...numbers, meta: [], facts: [], payload });
  handlers.pop();
  Object.assign(imports, real);
  current.job = undefined;
  tracePromises(true);
  // @ts-expect-error: bundle.js wraps the bundle in a function with this parameter.
  for (const [source, flags] of __patterns) compilePattern(source, flags);
  // Clears `RegExp.$1` and the like.
  /^/.test("");
}
