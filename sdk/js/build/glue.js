// The only source in the engine. A change of this file makes every machine build and compile a new engine.

import * as crypto from "hourhand:job/crypto@0.1.0";
import * as host from "hourhand:job/host@0.1.0";
import * as jobs from "hourhand:job/jobs@0.1.0";
import * as requests from "hourhand:job/requests@0.1.0";
import * as sql from "hourhand:job/sql@0.1.0";
import * as state from "hourhand:job/state@0.1.0";
import * as steps from "hourhand:job/steps@0.1.0";
import * as environment from "wasi:cli/environment@0.2.12";

/** @type {{ imports: object, data?: Uint8Array, handle?: (job: object) => Promise<Uint8Array> }} */
const engine = { imports: { crypto, environment, host, jobs, requests, sql, state, steps } };

/** @param {Uint8Array} bundle The length of a script in four bytes, the script, and data for it. */
export function prepare(bundle) {
  const end = 4 + new DataView(bundle.buffer, bundle.byteOffset).getUint32(0, true);
  engine.data = bundle.slice(end);
  // biome-ignore lint/security/noGlobalEval: the script is the handler
  return globalThis.eval(new TextDecoder().decode(bundle.subarray(4, end)))(engine);
}

export const handler = { handle: (/** @type {object} */ job) => engine.handle?.(job) };
