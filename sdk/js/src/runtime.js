// What the engine calls.
/** @import * as api from "../types/runtime.js" */
import { Retry } from "./errors.js";
import { handlers, toFailure, toResult } from "./handler.js";
import { Job } from "./job.js";

/** @type {api.Imports} */
let imports;

/** @type {typeof api.connect} */
export function connect(given) {
  imports = given;
}

/** @type {typeof api.declarations} */
export function declarations() {
  if (handlers.length === 0) {
    throw new Error('the module has no handler: define one with handler("kind", (payload, job) => ...) of "hourhand"');
  }
  const twice = handlers.find((handler) => find(handler.kind) !== handler);
  if (twice) throw new Error(`the kind ${twice.kind} has two handlers: remove one, or give it another kind`);
  return handlers.map(({ declaration }) => `${JSON.stringify(declaration)}\n`).join("");
}

/** @type {typeof api.run} */
export async function run(job, steps, trace) {
  try {
    const handler = find(job.kind);
    if (!handler) {
      const kinds = handlers.map(({ kind }) => kind).join(", ");
      throw new Retry(`this module has no handler for the kind ${job.kind}, only for ${kinds}`);
    }
    trace?.(true);
    const returned = handler.attempt(new Job(job, imports, /** @type {api.Stepper} */ (steps)), job.payload);
    trace?.(false);
    return toResult(await returned);
  } catch (thrown) {
    throw toFailure(thrown, imports);
  }
}

/** @type {(kind: string) => (typeof handlers)[number] | undefined} */
function find(kind) {
  for (let at = 0; at < handlers.length; at++) if (handlers[at].kind === kind) return handlers[at];
  return undefined;
}
