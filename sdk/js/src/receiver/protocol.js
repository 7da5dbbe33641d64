// Reads and verifies a runner's request, and writes the answers that a runner understands.
import { isUtf8 } from "node:buffer";
import { createHmac, timingSafeEqual } from "node:crypto";
import { MIB } from "../checks.js";
import { Decode, describe, Permanent, Retry, Snooze } from "../errors.js";
import { MESSAGE_LENGTH_MAX } from "../handler.js";

/** @typedef {{status: number, headers: Record<string, string>, body: Buffer<ArrayBuffer>}} Answer */
/** @typedef {(name: string) => string} Header Returns "" for a missing header. */
/** @typedef {AsyncIterable<Uint8Array> | Uint8Array[]} Chunks */

/** A payload of 1 MiB in base64, and the rest of its job. */
const BODY_BYTES_MAX = 2 * MIB;
const AGE_S_MAX = 300;
/** A bracket alone may also begin a log or an INI file. `\s` matches a byte order mark. */
const BEGINS_LIKE_JSON = /^\s*(\{|\[\s*["'{])|^\uFEFF\[/;

/** @type {(outcome: string, status: number, body: string | Uint8Array, afterMs?: number) => Answer} */
export function answer(outcome, status, body, afterMs) {
  const headers = { "hourhand-outcome": outcome, "content-type": "text/plain; charset=utf-8" };
  const after = afterMs === undefined ? undefined : { "retry-after": String(Math.ceil(afterMs / 1000)) };
  return { status, headers: { ...headers, ...after }, body: Buffer.from(body) };
}

/** @type {(thrown: unknown, job: {kind: string, id: string}) => Answer} */
export function failure(thrown, { kind, id }) {
  const message = describe(thrown).slice(0, MESSAGE_LENGTH_MAX);
  if (thrown instanceof Snooze) return answer("snooze", 503, message, thrown.afterMs);
  if (thrown instanceof Permanent || thrown instanceof Decode) return answer("permanent", 422, message);
  if (thrown instanceof Retry) return answer("retry", 500, message, thrown.afterMs);
  console.error("hourhand: job %s of kind %s failed:", id, kind, thrown);
  return answer("retry", 500, message);
}

/**
 * A proxy may turn a job's POST into a GET, which keeps its id.
 * @type {(method: string | undefined, header: Header) => boolean}
 */
export function isHealthCheck(method, header) {
  return (method === "GET" || method === "HEAD") && !header("webhook-id");
}

/**
 * A function would read no field of a text that is meant as JSON, and complete. Other bytes pass, as do lines of JSON.
 * @type {(payload: unknown) => void}
 */
export function refuseBrokenJson(payload) {
  if (!(payload instanceof Uint8Array) || !isUtf8(payload)) return;

  const text = Buffer.from(payload).toString();
  const lines = text.split("\n").filter((line) => line.trim());
  if (!BEGINS_LIKE_JSON.test(text) || lines.every(isJson)) return;
  throw new Decode("the payload begins like JSON, but is not JSON: correct it, or read it with the setting payload");
}

/** @type {(text: string) => boolean} */
function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** @type {(secrets?: string) => Buffer[]} */
export function keysOf(secrets = process.env.HOURHAND_WEBHOOK_SECRET ?? "") {
  return (String(secrets).match(/\S+/g) ?? [""]).map((secret) => {
    const key = Buffer.from(/^whsec_([A-Za-z\d+/]+)=*$/.exec(secret)?.[1] ?? "", "base64");
    if (key.length >= 16) return key;
    const problem = `expected whsec_ and at least 16 bytes in base64, got ${secret ? "another text" : "none"}`;
    throw new TypeError(`secret of Receiver: ${problem}: set HOURHAND_WEBHOOK_SECRET to the runner's secret`);
  });
}

/**
 * Returns the signed body, or the answer that rejects the request. `chunks` is missing if other code has read them.
 * @type {(keys: Buffer[], header: Header, chunks: Chunks | undefined) => Promise<Buffer | Answer>}
 */
export async function verified(keys, header, chunks) {
  const timestamp = header("webhook-timestamp");
  const now = Math.floor(Date.now() / 1000);
  if (!(Math.abs(now - Number(timestamp)) <= AGE_S_MAX)) {
    const got = timestamp ? `${Number(timestamp)}: check the clocks of runner and receiver` : "none";
    return answer("unavailable", 401, `expected a Webhook-Timestamp within ${AGE_S_MAX} s of ${now}, got ${got}`);
  }
  if (!chunks) {
    const advice = "mount the receiver before express.json(), with app.use in NestJS, or as onRequest in Fastify";
    return answer("unavailable", 503, `the body is already read: ${advice}`);
  }
  const tooLarge = () => answer("retry", 413, `expected a body of at most ${BODY_BYTES_MAX} bytes, got more`);
  if (Number(header("content-length")) > BODY_BYTES_MAX) return tooLarge();
  const parts = [];
  let bytes = 0;
  for await (const chunk of chunks) {
    bytes += chunk.length;
    if (bytes > BODY_BYTES_MAX) return tooLarge();
    parts.push(chunk);
  }
  const body = Buffer.concat(parts);
  const signatures = Array.from(header("webhook-signature").split(" "), (text) => Buffer.from(text));
  for (const key of keys) {
    const hmac = createHmac("sha256", key).update(`${header("webhook-id")}.${timestamp}.`);
    const expected = Buffer.from(`v1,${hmac.update(body).digest("base64")}`);
    if (signatures.some((one) => one.length === expected.length && timingSafeEqual(one, expected))) return body;
  }
  return answer("unavailable", 401, "invalid signature: give the receiver and the runner the same secret");
}
