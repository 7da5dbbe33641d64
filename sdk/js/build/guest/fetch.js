// `fetch`, with its redirects.
/** @import { Sent } from "./redirects.js" */
/** @import { Fields } from "./message.js" */
/** @import { Answer } from "./requests.js" */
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
export async function fetch(input, init) {
  needJob("fetch");
  const request = new Request(input, init, UNCHECKED);
  const { method, givenSignal: signal } = request;
  const url = parseUrl(method, request.url);
  if (init?.body && (method === "GET" || method === "HEAD")) {
    throw failure({ method, url }, "invalid", "expected no body with this method: set the option method");
  }
  const body = (await unlessAborted(takeBody(request), signal)) ?? (method[0] === "P" ? EMPTY : undefined);
  const headers = fieldsOf(request).filter((field) => !RESERVED.has(field[0]));
  if (!headers.some((field) => field[0] === "accept")) headers.push(["accept", "*/*"]);
  /** @type {Sent} */
  let sent = { method, url, headers, body };
  for (let followed = 0; ; followed++) {
    signal?.throwIfAborted();
    /** @type {Answer} */
    const { head, pieces } = await new Promise((resolve, reject) => new Exchange(sent, signal, resolve, reject));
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

/** @type {<T>(body: T, signal: AbortSignal | null | undefined) => T | Promise<T>} A stream can stall. */
function unlessAborted(body, signal) {
  if (!signal || !(body instanceof Promise)) return body;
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
