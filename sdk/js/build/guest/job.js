// What the glue passes in, and the job that runs.
/** @import { Imports, WitJob } from "../../types/runtime.js" */

/**
 * @typedef {object} Http The bindings of hourhand:job/http.
 * @property {(request: object) => HttpResponse | undefined} send
 * @property {(piece: Uint8Array) => HttpResponse | undefined} write
 * @property {() => [Uint8Array, boolean]} read
 * @typedef {{ status: number, headers: string, body: Uint8Array, hasMore: boolean }} HttpResponse
 */
/**
 * @typedef {object} Engine The glue sets the first two, and start.js the others.
 * @property {Imports & { http: Http, environment: { getEnvironment(): [string, string][] } }} imports
 * @property {Uint8Array} data The line table.
 * @property {(job: WitJob) => Promise<Uint8Array>} handle
 * @property {() => Promise<Uint8Array>} finish Runs after the top-level code.
 * @property {(thrown: unknown) => never} fail Runs if the top-level code throws.
 */

/** @type {Engine} */
// @ts-expect-error: bundle.js wraps the bundle in a function with this parameter.
export const engine = __engine;
export const { imports } = engine;

/** @type {{ job: WitJob | undefined, fail: (thrown: unknown) => void }} */
export const current = { job: undefined, fail() {} };

/** @param {string} what */
export function needJob(what) {
  if (current.job) return;
  throw new Error(`${what} works only inside a handler. Code outside a handler runs once, when the module is built.`);
}
