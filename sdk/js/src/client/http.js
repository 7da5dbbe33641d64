// Sends a request to the HTTP API, and repeats it while that is safe and there is time.
/** @import { ClientOptions } from "../../types/client.js" */
import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { causes, describe } from "../errors.js";
import { checkKeys, toMs, wrong } from "../values.js";
import { RequestError } from "./errors.js";

/**
 * @typedef {object} Call
 * @property {string[]} ids The jobs that an error names.
 * @property {"GET" | "POST"} method
 * @property {() => string} path Called for each try.
 * @property {string} [body]
 * @property {(status: number, json: any) => unknown} isAnswer Whether the runner's answer ends the call without an error.
 * @property {boolean} [isUnsafe] A second try may do the work twice.
 * @property {boolean} [maybeDone] An earlier request of the same call has changed something.
 * @property {number} [timeMs] In place of the client's timeout.
 * @property {number} [waitMs] How long the runner may hold back its answer.
 * @property {AbortSignal | undefined} signal
 */
/** @typedef {{status: number, json: any, afterMs: number}} Answer */
/** @typedef {{why: string, status?: number, cause?: unknown, maybeDone: boolean, mayPass: boolean, afterMs?: number}} Failure */

const TRY_MS_MAX = 10_000;
/** A repeat with less time would likely be cut off, and leave doubt about a change that was not made. */
const TRY_MS_MIN = 1_000;
const PAUSE_MS_MAX = 2_000;
const RETRY_AFTER_MS_MAX = 10_000;
/** Timers overflow at 2^31 ms. */
const TIMER_MS_MAX = 2 ** 31 - 1;
/** The codes of errors that come before the request is sent: those that may pass, and those that stay. */
const UNCONNECTED = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$/;
const UNTRUSTED = /_CERT|CERT_|^UNABLE_TO_VERIFY|^ERR_SSL_WRONG_VERSION_NUMBER$/;

export class Http {
  #url;
  #token;
  #fetch;

  /** @param {ClientOptions} options */
  constructor(options) {
    // Not `wrong`, which would show a token or password that was given in the wrong place.
    if (typeof options !== "object") throw new TypeError("options of Client: expected an object with url and token");
    checkKeys("options of Client", options, ["url", "token", "timeout", "fetch"]);
    const { url = process.env.HOURHAND_URL || "http://127.0.0.1:7676", token = process.env.HOURHAND_TOKEN } = options;
    if (!/^https?:\/\/[^/?#@]+(\/[^?#]*)?$/i.test(String(url)) || !URL.canParse(String(url))) {
      throw new TypeError("url or HOURHAND_URL: expected http(s)://HOST[:PORT][/PREFIX], without a user or a query");
    }
    if (typeof token !== "string" || !/^[!-~]+$/.test(token.trim())) {
      throw new TypeError("token or HOURHAND_TOKEN: expected the one word that `hourhand token add` prints");
    }
    this.#fetch = options.fetch ?? ((url, init) => fetch(url, init));
    if (typeof this.#fetch !== "function") throw wrong("fetch", "a function", this.#fetch);
    this.#url = new URL(url).href.replace(/\/+$/, "");
    this.#token = token.trim();
    this.timeoutMs = toMs(options.timeout ?? "20s", "timeout");
    if (this.timeoutMs === 0) throw wrong("timeout", "at least 1 ms", options.timeout);
  }

  /** @type {(call: Call) => Promise<Answer>} */
  async send(call) {
    const { ids, signal, timeMs = this.timeoutMs } = call;
    if (signal !== undefined && !(signal instanceof AbortSignal)) throw wrong("signal", "an AbortSignal", signal);
    // Many calls can share one signal, and each removes its listener.
    if (signal) setMaxListeners(Infinity, signal);
    const start = performance.now();
    const end = start + timeMs;
    /** @type {number | undefined} */
    let ageMs;
    let maybeDone = call.maybeDone ?? false;
    for (let pauseMs = 100; !signal?.aborted; pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX)) {
      // A request that can't be repeated gets all the time.
      const tryMs = call.isUnsafe ? TIMER_MS_MAX : TRY_MS_MAX + (call.waitMs ?? 0);
      const tried = await this.#try(call, Math.min(tryMs, end - performance.now()), ageMs);
      if ("json" in tried) return tried;
      maybeDone ||= tried.maybeDone && call.method === "POST";
      if (signal?.aborted) break;
      const afterMs = Math.max(tried.afterMs ?? 0, (pauseMs * (1 + Math.random())) / 2);
      const isLate = performance.now() + afterMs + Math.min(TRY_MS_MIN, timeMs / 2) > end;
      if (!tried.mayPass || (call.isUnsafe && tried.maybeDone) || isLate) {
        const cause = "cause" in tried ? { cause: tried.cause } : {};
        throw new RequestError(tried.why, { ids, status: tried.status, maybeDone, ...cause });
      }
      await pause(afterMs, signal);
      ageMs = Math.floor(performance.now() - start);
    }
    throw new RequestError("the call was aborted", { ids, maybeDone, cause: signal?.reason });
  }

  /**
   * `ageMs` is the time since the first try, so that a repeat doesn't enqueue a job again that was cancelled since.
   * @type {(call: Call, ms: number, ageMs: number | undefined) => Promise<Answer | Failure>}
   */
  async #try({ method, path, body = null, isAnswer, signal }, ms, ageMs) {
    const controller = new AbortController();
    const abort = () => controller.abort(new Error(`timeout after ${Math.ceil(ms)} ms`));
    const timer = setTimeout(abort, Math.max(ms, 0));
    signal?.addEventListener("abort", abort);
    try {
      const headers = {
        authorization: `Bearer ${this.#token}`,
        ...(body && { "content-type": "application/json" }),
        ...(ageMs !== undefined && { "hourhand-age": String(ageMs) }),
      };
      const send = this.#fetch;
      const response = await send(this.#url + path(), {
        method,
        headers,
        body,
        redirect: "manual",
        signal: controller.signal,
      });
      const json = objectOf(await response.text());
      const afterMs = Math.min(1_000 * Number(response.headers.get("retry-after")) || 0, RETRY_AFTER_MS_MAX);
      const answer = { status: response.status, json, afterMs };
      return isAnswer(answer.status, json) ? answer : failureOf(answer);
    } catch (cause) {
      // A host with several addresses gives an error for each.
      const errors = causes(cause).flatMap((error) => Object(error).errors ?? Object(error));
      const isUntrusted = errors.some(({ code }) => UNTRUSTED.test(code));
      const isUnsent =
        isUntrusted || errors.some(({ code, syscall }) => syscall === "connect" || UNCONNECTED.test(code));
      const why = `no answer from ${this.#url}: ${describe(errors.at(-1))}`;
      return { why, cause, maybeDone: !isUnsent, mayPass: !isUntrusted };
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
    }
  }
}

/**
 * Ends early, and without an error, if the signal is aborted.
 * @type {(ms: number, signal: AbortSignal | undefined) => Promise<void>}
 */
export function pause(ms, signal) {
  return sleep(Math.max(ms, 0), undefined, { signal }).catch(() => {});
}

/**
 * The page of a proxy counts as an empty object.
 * @type {(text: string) => any}
 */
function objectOf(text) {
  try {
    return Object(JSON.parse(text));
  } catch {
    return {};
  }
}

/** @type {(answer: Answer) => Failure} */
function failureOf({ status, json: { detail }, afterMs }) {
  let why = typeof detail === "string" ? detail : "not an answer of Hourhand: check the URL and the proxy";
  if (status >= 300 && status < 400) why = "redirects are not followed: give the client the final URL";
  const maybeDone = status < 300 || status >= 500;
  const mayPass = maybeDone || status === 408 || status === 429;
  return { why: `status ${status}: ${why}`, status, maybeDone, mayPass, afterMs };
}
