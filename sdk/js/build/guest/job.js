// What the glue passes in, and the job that runs.
/** @import { Imports, WitJob } from "../../types/runtime.js" */

/**
 * @typedef {object} Requests The bindings of hourhand:job/requests.
 * @property {() => number} openMax
 * @property {(request: object) => number} start
 * @property {(number: number, piece: Uint8Array) => void} write
 * @property {(timeoutNs: bigint | undefined) => [number, HttpEvent] | undefined} wait
 * @property {(number: number) => void} abort
 * @typedef {{ tag: "writable" } | { tag: "response", val: HttpResponse } | { tag: "piece", val: [Uint8Array, boolean] }
 *   | { tag: "failed", val: { tag: import("./redirects.js").Fault, val: string } }} HttpEvent
 * @typedef {{ status: number, headers: string, body: Uint8Array, hasMore: boolean }} HttpResponse
 */
/**
 * @typedef {object} Engine The glue sets the first two, and start.js the others.
 * @property {Imports & { requests: Requests, environment: { getEnvironment(): [string, string][] } }} imports
 * @property {Uint8Array} data The line table.
 * @property {(job: WitJob) => Promise<Uint8Array>} handle
 * @property {(name: string) => string} whyNoModule
 * @property {(reason: string) => string} logRefusal Also for intl/, which is a bundle of its own.
 * @property {(loading: Promise<void>) => Promise<Uint8Array>} finish Waits for the top-level code, and ends the build.
 */

/** @type {Engine} */
// @ts-expect-error: bundle.js wraps the bundle in a function with this parameter.
export const engine = __engine;
export const { imports } = engine;

/**
 * loop.js sets them.
 * @type {{ job: WitJob | undefined, fail(thrown: unknown): void, beforeEffect(): void, beforeRandom(name: string): void }}
 */
export const current = { job: undefined, fail() {}, beforeEffect() {}, beforeRandom() {} };

/** @param {string} what */
export function needJob(what) {
  if (current.job) return;
  const reason = `${what} works only inside a handler. Code outside a handler runs once, when the module is built.`;
  throw new Error(engine.logRefusal(reason));
}
