// The entries that a handler keeps from job to job.
/** @import { State } from "../types/index.js" */
/** @import { Imports } from "../types/runtime.js" */
import { Refused, refusable } from "./errors.js";
import { asBytes, exact, readJson, toText, writeJson, wrong } from "./values.js";

/**
 * All keys begin with `prefix`: nothing, or scopes that each end in a slash.
 * @type {(host: Imports["state"], prefix: string) => State}
 */
export function state(host, prefix) {
  /** @type {(key: string) => string} */
  const full = (key) => prefix + toText(key, "the key of a state entry");
  return {
    of(scope) {
      const name = typeof scope === "number" || typeof scope === "bigint" ? String(scope) : toText(scope, "scope");
      // Escaped, so that two scopes never share a key.
      return state(host, `${prefix}${name.replaceAll("%", "%25").replaceAll("/", "%2F")}/`);
    },
    /** @type {(key: string) => any} */
    get(key) {
      const bytes = refusable(() => host.get(full(key)));
      try {
        return bytes && readJson(bytes);
      } catch {
        throw new Refused("invalid", `the state entry ${JSON.stringify(full(key))} is not JSON: use getBytes`);
      }
    },
    set(key, value) {
      if (value === undefined) throw wrong(`state entry ${JSON.stringify(full(key))}`, "a value", value);
      if (asBytes(value)) throw new TypeError("state.set writes JSON: use setBytes for bytes");
      refusable(() => host.set(full(key), writeJson(value)));
    },
    getBytes: (key) => asBytes(refusable(() => host.get(full(key)))),
    setBytes(key, value) {
      const bytes = asBytes(value);
      if (!bytes) throw new TypeError(`setBytes: expected a Uint8Array, got a value of the type ${typeof value}`);
      refusable(() => host.set(full(key), bytes));
    },
    delete: (key) => refusable(() => host.delete(full(key))),
    /** @type {(key: string, by?: number | bigint) => any} */
    increment(key, by = 1) {
      const fits = typeof by === "bigint" ? BigInt.asIntN(64, by) === by : Number.isSafeInteger(by);
      if (!fits) throw wrong("increment", "a whole number below 2^53, or a BigInt of 64 bits", by);
      const sum = refusable(() => host.increment(full(key), BigInt(by)));
      return typeof by === "bigint" ? sum : exact(sum);
    },
  };
}
