// `fetch`, with its redirects.
/** @import { Sent } from "./redirects.js" */
/** @import { Fields } from "./message.js" */
/** @import { Answer } from "./requests.js" */
import { NEXT_TURN } from "./idle.js";
import { tracePromises } from "./internals.js";
import { needJob } from "./job.js";
import { fieldsOf, join, Request, Response, takeBody, UNCHECKED, WITHOUT_BODY } from "./message.js";
import { failure, parseUrl, redirected } from "./redirects.js";
import { EMPTY, Exchange } from "./requests.js";

/** Header fields that the runner sets. */
const RESERVED = new Set(["connection", "content-length", "host", "keep-alive", "transfer-encoding"]);
/** @type {Record<number, string>} The runner doesn't pass on the server's own text. */
// @ts-expect-error: bundle.js defines it.
const STATUS_TEXTS = __statusTexts;

/**
 * @param {unknown} input
 * @param {RequestInit} [init]
 */
export function fetch(input, init) {
  tracePromises(false);
  const response = send(input, init);
  tracePromises(true);
  return response;
}

/** @type {(input: unknown, init?: RequestInit) => Promise<Response>} */
async function send(input, init) {
  needJob("fetch");
  const request = new Request(input, init, UNCHECKED);
  const { method, givenSignal: signal } = request;
  const url = parseUrl(method, request.url);
  if (init?.body && (method === "GET" || method === "HEAD")) {
    throw failure({ method, url }, "invalid", "expected no body with this method: set the option method");
  }
  let body = takeBody(request) ?? (method[0] === "P" ? EMPTY : undefined);
  if (body instanceof Promise) body = await unlessAborted(body, signal);
  // The caller may still abort.
  else await NEXT_TURN;
  /** @type {Sent} */
  let sent = { method, url, headers: toSend(fieldsOf(request)), body };
  for (let followed = 0; ; followed++) {
    signal?.throwIfAborted();
    tracePromises(false);
    /** @type {Promise<Answer>} */
    const answer = new Promise((resolve, reject) => new Exchange(sent, signal, resolve, reject));
    tracePromises(true);
    const { head, pieces } = await answer;
    const { status } = head;
    const bytes = pieces.length > 1 ? join(pieces.splice(0)) : pieces[0];
    const settings = { status, statusText: STATUS_TEXTS[status], headers: () => parseFields(head.headers) };
    const response = new Response(WITHOUT_BODY.includes(status) ? null : bytes, settings, UNCHECKED);
    const next = redirected(sent, response, request.redirect, followed);
    if (!next) {
      response.url = sent.url.href;
      response.redirected = followed > 0;
      return response;
    }
    sent = next;
  }
}

/** @param {Fields} fields */
function toSend(fields) {
  /** @type {Fields} */
  const sent = [];
  let hasAccept = false;
  for (let at = 0; at < fields.length; at++) {
    hasAccept ||= fields[at][0] === "accept";
    if (!RESERVED.has(fields[at][0])) sent.push(fields[at]);
  }
  if (!hasAccept) sent.push(["accept", "*/*"]);
  return sent;
}

/** @type {<T>(body: Promise<T>, signal: AbortSignal | null | undefined) => Promise<T>} A stream can stall. */
function unlessAborted(body, signal) {
  if (!signal) return body;
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    body.then(resolve, reject).then(() => signal.removeEventListener("abort", abort));
  });
}

/**
 * @param {string} lines
 * @returns {Fields}
 */
function parseFields(lines) {
  return lines
    .split("\n")
    .slice(0, -1)
    .map((line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 1)]);
}
