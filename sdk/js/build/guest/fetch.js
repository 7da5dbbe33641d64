// `fetch`. A request goes through hourhand:job/http, which is fast and blocks the job. If another request or a timer
// must go on meanwhile, it goes through the engine's own `fetch`, which uses wasi:http.
/** @import { Sent } from "./redirects.js" */
/** @import { Fields } from "./message.js" */
import { imports, needJob } from "./job.js";
import { encoder, fieldsOf, join, Request, Response, takeBody } from "./message.js";
import { failure, parseUrl, redirected } from "./redirects.js";
import { afterMicrotasks, mayBlock, timeouts } from "./timers.js";

/** @typedef {{ status: number, headers: () => Fields, body: Uint8Array }} Answer */

const engineFetch = globalThis.fetch;
const PIECE_BYTES = 64 << 10;
const EMPTY = new Uint8Array();
/** Header fields that the runner sets. */
const RESERVED = new Set(["connection", "content-length", "host", "keep-alive", "transfer-encoding"]);
const WITHOUT_BODY = [204, 205, 304];
/** @type {Record<number, string>} The runner doesn't pass on the server's own text. */
// @ts-expect-error: bundle.js defines it.
const STATUS_TEXTS = __statusTexts;

/** Calls of `fetch`, and requests that go on after their call was aborted. */
let underWay = 0;

/**
 * @param {unknown} input
 * @param {RequestInit} [init]
 */
export async function fetch(input, init) {
  needJob("fetch");
  const request = new Request(input, init);
  const { method, givenSignal: signal } = request;
  const url = parseUrl(method, request.url);
  if (init?.body && (method === "GET" || method === "HEAD")) {
    throw failure({ method, url }, "invalid", "expected no body with this method: set the option method");
  }
  underWay++;
  try {
    // While this waits, the other calls of a `Promise.all` begin.
    const body = (await takeBody(request)) ?? (method[0] === "P" ? EMPTY : undefined);
    /** @type {Sent} */
    let sent = { method, url, headers: fieldsOf(request).filter((field) => !RESERVED.has(field[0])), body };
    for (let followed = 0; ; followed++) {
      // Code that is ready to run may yet abort, or set a timer that does. Other requests are spared this wait.
      if (signal && !timeouts.has(signal) && isAlone(signal)) await afterMicrotasks();
      signal?.throwIfAborted();
      // A header has a byte for each character, and hourhand:job/http would send UTF-8.
      const blocks = isAlone(signal) && hasAsciiValues(sent.headers);
      const answer = blocks ? block(sent, signal) : await unlessAborted(concurrently(sent), signal);
      const response = new Response(WITHOUT_BODY.includes(answer.status) ? null : answer.body, answer);
      const next = redirected(sent, response, request.redirect, followed);
      if (!next) {
        response.url = sent.url.href;
        response.statusText = STATUS_TEXTS[answer.status] ?? "";
        response.redirected = followed > 0;
        return response;
      }
      sent = next;
    }
  } finally {
    underWay--;
  }
}

/** @param {AbortSignal | null | undefined} signal */
function isAlone(signal) {
  return underWay === 1 && mayBlock(signal);
}

/**
 * @param {Sent} sent
 * @param {AbortSignal | null | undefined} signal
 * @returns {Answer}
 */
function block(sent, signal) {
  const { http } = imports;
  const { url, body = EMPTY } = sent;
  const timeout = signal && timeouts.get(signal);
  try {
    let response = http.send({
      method: sent.method,
      https: url.protocol === "https:",
      authority: url.host,
      path: url.pathname + url.search,
      headers: sent.headers,
      bodyLength: sent.body && BigInt(body.length),
      body: body.length > PIECE_BYTES ? body.subarray(0, PIECE_BYTES) : body,
      timeoutNs: timeout ? BigInt(Math.max(timeout.due - Date.now(), 1)) * 1_000_000n : undefined,
      isRedirect: false,
    });
    for (let at = PIECE_BYTES; !response; at += PIECE_BYTES) response = http.write(body.subarray(at, at + PIECE_BYTES));
    const pieces = [response.body];
    for (let { hasMore } = response; hasMore; ) [pieces[pieces.length], hasMore] = http.read();
    const { status, headers } = response;
    return { status, headers: () => parseFields(headers), body: pieces.length > 1 ? join(pieces) : pieces[0] };
  } catch (/** @type {any} */ error) {
    if (!error.payload) throw error;
    if (timeout && error.payload.tag === "timed-out" && Date.now() >= timeout.due - 1) timeout.expire();
    signal?.throwIfAborted();
    throw failure(sent, error.payload.tag, error.payload.val);
  }
}

/**
 * The engine cannot close a connection. It frees one only by reading the response to its end, so it gets no signal.
 * @param {Sent} sent
 * @returns {Promise<Answer>}
 */
async function concurrently(sent) {
  const { method, headers, body } = sent;
  const wrong = headers.find(([name, value]) => !/^[\w!#$%&'*+.^`|~-]+$/.test(name) || /[^\t -~\x80-\xff]/.test(value));
  if (wrong) throw failure(sent, "invalid", `the header ${JSON.stringify(wrong[0])}: expected one line of Latin-1`);
  underWay++;
  try {
    const response = await engineFetch(sent.url.href, { method, headers, body });
    const fields = Array.from(response.headers);
    return { status: response.status, headers: () => fields, body: new Uint8Array(await response.arrayBuffer()) };
  } catch (/** @type {any} */ error) {
    if (/^(Headers|Request)/.test(error.message)) throw failure(sent, "invalid", error.message);
    throw failure(sent, "connection", "no complete response: the job's log has the cause");
  } finally {
    underWay--;
  }
}

/** @type {(answer: Promise<Answer>, signal: AbortSignal | null | undefined) => Promise<Answer>} */
function unlessAborted(answer, signal) {
  if (!signal) return answer;
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    signal.addEventListener("abort", abort);
    answer.then(resolve, reject).then(() => signal.removeEventListener("abort", abort));
  });
}

/** @param {Fields} fields */
function hasAsciiValues(fields) {
  let values = "";
  for (let at = 0; at < fields.length; at++) values += fields[at][1];
  return isAscii(values);
}

/** @param {string} text */
function isAscii(text) {
  return encoder.encode(text).length === text.length;
}

/**
 * @param {string} lines
 * @returns {Fields}
 */
function parseFields(lines) {
  // `Headers` takes a character for each byte.
  return (isAscii(lines) ? lines : unescape(encodeURIComponent(lines)))
    .split("\n")
    .slice(0, -1)
    .map((line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 1)]);
}
