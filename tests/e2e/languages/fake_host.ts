// Runs the cases from stdin on the fake host, and prints each run like `hourhand handler run --json`.
import assert from "node:assert";
import { isUtf8 } from "node:buffer";
import { text } from "node:stream/consumers";
import { SqlError } from "hourhand";
import { TestHost } from "hourhand/testing";
import * as handlers from "./cases.ts";
// JSON that keeps the digits of large integers.
import { fromJson, toBytes, toJson } from "./node_modules/hourhand/src/values.js";

const OUTCOMES = { snooze: "snoozed", permanent: "dead", decode: "dead" };

const mapped = (object, change) =>
  Object.fromEntries(Object.entries(object).map(([key, value]) => [key, change(value)]));

function content(key, value) {
  const bytes = Buffer.from(toBytes(value));
  if (!isUtf8(bytes)) return { [`${key}_base64`]: bytes.toString("base64") };
  return { [key]: bytes.toString() || null };
}

/** Between an entry of state and its form in a fixture, in both directions. */
function entry(value) {
  if (value.$base64 ?? value.$text) return Buffer.from(value.$base64 ?? value.$text, value.$text ? "utf8" : "base64");
  if (!(value instanceof Uint8Array)) return value;
  return isUtf8(value) ? { $text: Buffer.from(value).toString() } : { $base64: Buffer.from(value).toString("base64") };
}

function child({ payload, delayMs, maxAttempts, timeoutMs, ...same }) {
  return {
    ...same,
    ...content("payload", payload),
    delay_ms: delayMs,
    max_attempts: maxAttempts,
    timeout_ms: timeoutMs,
  };
}

async function http(answers, sent) {
  const body = await sent.text();
  const fits = ({ url, headers = {}, body_contains = "" }) =>
    url === sent.url &&
    body.includes(body_contains) &&
    Object.entries(headers).every(([name, value]) => sent.headers.get(name) === value);
  const { response } = answers.find(({ request }) => fits(request));
  return new Response(response.body_text, response);
}

function sql([{ parameters = [], error, columns, rows = [], changed, last_id }], sent) {
  assert.deepStrictEqual(sent.parameters, parameters);
  if (error) throw new SqlError(`${error.message} (SQLSTATE ${error.sqlstate}, code ${error.code})`, error);
  const named = (row) => Object.fromEntries(row.map((value, at) => [columns[at], value]));
  return { rows: rows.map(named), changed, lastId: last_id };
}

async function runCase({ kind, id, queue, attempt, meta, secrets, due, state = {}, ...given }) {
  const run = await new TestHost({
    ...{ id, queue, attempt, meta, secrets },
    maxAttempts: given.max_attempts,
    dueAt: due && new Date(due),
    backoff: given.backoff_ms,
    state: mapped(state, entry),
    http: (sent) => http(given.http, sent),
    sql: (sent) => sql(given.sql, sent),
  }).run({ ...handlers }[kind], Buffer.from(given.payload_base64, "base64"));
  return {
    ...(run.outcome === "completed" && content("result", run.result)),
    outcome: OUTCOMES[run.outcome] ?? run.outcome,
    error: run.message && { reason: run.outcome.replace("retry", "error"), message: run.message },
    delay_ms: run.afterMs,
    log: run.logs.map(({ level, message }) => `${level.toUpperCase()} ${message}`).join("\n"),
    progress: run.progress,
    enqueued: run.enqueued.map(child),
    state: mapped(run.state, entry),
    requests: run.requests.map(({ method, url }) => `${method} ${url}`),
    statements: run.statements.map((sent) => sent.text),
  };
}

const runs = {};
for (const [name, given] of Object.entries(fromJson(await text(process.stdin)))) runs[name] = await runCase(given);
process.stdout.write(toJson(runs));
