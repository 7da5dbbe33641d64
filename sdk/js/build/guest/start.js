// Runs in the engine before the handler's own code: sets up the globals, and connects the library.
import { toFailure } from "../../src/handler.js";
import { show } from "../../src/log.js";
import { connect, declarations, run } from "../../src/runtime.js";
import "./console.js";
import { fetch } from "./fetch.js";
import { current, engine, imports, needJob } from "./job.js";
import { Request, Response } from "./message.js";
import { frames } from "./stack.js";
import "./standard.js";
import { warmUp } from "./warm.js";

// The engine aborts on a negative 64-bit argument of an import. Its bindings have globals of their own, and the same
// bits pass as an unsigned number.
const BindingsBigInt = imports.state.increment.constructor("return BigInt")();
BindingsBigInt.asIntN = BindingsBigInt.asUintN;

connect(imports);
Object.assign(globalThis, { fetch, Request, Response });

// All jobs would share what the build draws.
for (const name of /** @type {const} */ (["getRandomValues", "randomUUID"])) {
  const draw = /** @type {(...values: unknown[]) => unknown} */ (crypto[name]).bind(crypto);
  const value = (/** @type {unknown[]} */ ...values) => {
    needJob(`crypto.${name}`);
    return draw(...values);
  };
  Object.defineProperty(crypto, name, { value, configurable: true, writable: true });
}

/** @type {Record<string, string> | undefined} */
let variables;
// The bundle has this in place of `process.env`.
Object.defineProperty(engine, "env", {
  get() {
    // Packages look for optional settings while they load. The project's own code would miss its variable.
    if (!current.job && frames(new Error())[0]?.place.startsWith("node_modules/")) return { NODE_ENV: "production" };
    needJob("process.env");
    variables ??= { NODE_ENV: "production", ...Object.fromEntries(imports.environment.getEnvironment()) };
    return variables;
  },
});

engine.handle = (job) =>
  new Promise((resolve, reject) => {
    current.job = job;
    current.fail = (thrown) => reject(toFailure(thrown, imports));
    run(job).then(resolve, reject);
  });

engine.fail = (thrown) => {
  throw show(thrown).toWellFormed();
};

engine.finish = async () => {
  try {
    return new TextEncoder().encode(declarations());
  } catch (/** @type {any} */ error) {
    throw error.message;
  }
};

// Before the top-level code of the project, which must not run while there is a job.
await warmUp();
