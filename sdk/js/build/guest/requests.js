// The requests of a job, through hourhand:job/requests. Those beyond the manifest's connections wait here.
/** @import { HttpEvent, HttpResponse } from "./job.js" */
/** @import { Sent } from "./redirects.js" */
/** @import { Timeout } from "./timers.js" */
import { current, imports } from "./job.js";
import { failure } from "./redirects.js";
import { now, timeouts } from "./timers.js";

/** @typedef {{ head: HttpResponse, pieces: Uint8Array[] }} Answer */

const PIECE_BYTES = 64 << 10;
export const EMPTY = new Uint8Array();

/** By the runner's numbers. @type {Map<number, Exchange>} */
export const open = new Map();
/** @type {Set<Exchange>} */
export const waiting = new Set();
/** The first request of each `AbortSignal.timeout`. @type {WeakMap<Timeout, Exchange>} */
const owners = new WeakMap();
let openMax = 0;
let hasWarned = false;

/** One request and its response. It declares no fields, because each costs the engine a call. */
export class Exchange {
  /**
   * @param {Sent} sent
   * @param {AbortSignal | null | undefined} signal
   * @param {(answer: Answer) => void} resolve
   * @param {(reason: unknown) => void} reject
   */
  constructor(sent, signal, resolve, reject) {
    current.beforeEffect();
    this.number = this.written = 0;
    this.sent = sent;
    this.signal = signal;
    this.resolve = resolve;
    this.reject = reject;
    this.hasWaited = waiting.size > 0 || !hasRoom();
    if (signal) this.#follow(signal);
    if (this.hasWaited) waiting.add(this);
    else this.start();
  }

  /**
   * In Node.js no request waits for a connection, so a timeout of this request alone stands still meanwhile.
   * @param {AbortSignal} signal
   */
  #follow(signal) {
    this.onAbort = () => this.#abort();
    signal.addEventListener("abort", this.onAbort);
    const timer = timeouts.get(signal);
    if (!timer) return;
    const owner = owners.get(timer);
    if (owner) return owner.resumeTimeout?.();
    owners.set(timer, this);
    if (!this.hasWaited || !timer.stop()) return;
    const leftMs = timer.due - now();
    /** @type {(() => void) | undefined} */
    this.resumeTimeout = () => {
      this.resumeTimeout = undefined;
      timer.start(leftMs);
    };
  }

  #abort() {
    if (this.hasWaited && !hasWarned) {
      hasWarned = true;
      const why = `a request was aborted after it had waited for one of the job's ${openMax} connections`;
      imports.host.log("warn", `${why}: if it timed out, raise \`connections\` in [allow.http_limits]`);
    }
    this.#drop(this.signal?.reason);
  }

  timeOut() {
    this.#drop(failure(this.sent, "timed-out", "the handler has returned, and the job's timeout is near"));
  }

  /** @param {unknown} reason */
  #drop(reason) {
    if (this.number) imports.requests.abort(this.number);
    this.#end();
    this.reject(reason);
  }

  start() {
    const { method, url, headers, body } = this.sent;
    if (this.resumeTimeout) this.hasWaited = false;
    this.resumeTimeout?.();
    try {
      this.number = imports.requests.start({
        method,
        https: url.protocol === "https:",
        authority: url.host,
        path: url.pathname + url.search,
        headers,
        bodyLength: body && BigInt(body.length),
        body: this.#nextPiece(),
        timeoutNs: undefined,
        isRedirect: false,
      });
      open.set(this.number, this);
    } catch (/** @type {any} */ error) {
      if (!error.payload) throw error;
      this.take({ tag: "failed", val: error.payload });
    }
  }

  #nextPiece() {
    const { body = EMPTY } = this.sent;
    this.written += PIECE_BYTES;
    return body.length > PIECE_BYTES ? body.subarray(this.written - PIECE_BYTES, this.written) : body;
  }

  /** @param {HttpEvent} event */
  take(event) {
    switch (event.tag) {
      case "writable":
        return imports.requests.write(this.number, this.#nextPiece());
      case "response":
        /** @type {Answer | undefined} */
        this.answer = { head: event.val, pieces: [] };
        return this.#receive(event.val.body, event.val.hasMore);
      case "piece":
        return this.#receive(event.val[0], event.val[1]);
      case "failed":
        this.#end();
        return this.reject(failure(this.sent, event.val.tag, event.val.val));
    }
  }

  /** @type {(piece: Uint8Array, hasMore: boolean) => void} */
  #receive(piece, hasMore) {
    const answer = /** @type {Answer} */ (this.answer);
    answer.pieces.push(piece);
    if (hasMore) return;
    this.#end();
    this.resolve(answer);
  }

  #end() {
    if (!open.delete(this.number)) waiting.delete(this);
    if (this.onAbort) this.signal?.removeEventListener("abort", this.onAbort);
  }
}

function hasRoom() {
  if (open.size === 0) return true;
  openMax ||= imports.requests.openMax();
  return open.size < openMax;
}

/** Starts the request that has waited longest, if a connection is free. Returns whether it did. */
export function startNext() {
  if (waiting.size === 0 || !hasRoom()) return false;
  const [next] = waiting;
  waiting.delete(next);
  next.start();
  return true;
}
