// Runs in the engine before the handler's own code: sets up the globals, and connects the library.
import "./internals.js";
import { show } from "../../src/log.js";
import { connect, declarations } from "../../src/runtime.js";
import "./console.js";
import { withEarlyReads } from "./early.js";
import { fetch } from "./fetch.js";
import { clearFreeMemory } from "./free-memory.js";
import { scheduleCollection } from "./heap.js";
import { idle } from "./idle.js";
import { tracePromises, words } from "./internals.js";
import { engine, imports } from "./job.js";
import { handle } from "./loop.js";
import { Request, Response } from "./message.js";
import "./pipes.js";
import "./process.js";
import { logRefusal } from "./refusal-log.js";
import { unhandled } from "./rejections.js";
import "./standard.js";
import "./rsa.js";
import "./v8.js";
import { warmUp } from "./warm.js";
import { compileSchemas } from "./zod.js";

// The engine aborts on a negative 64-bit argument of an import. Its bindings have globals of their own, and the same
// bits pass as an unsigned number.
const BindingsBigInt = imports.state.increment.constructor("return BigInt")();
BindingsBigInt.asIntN = BindingsBigInt.asUintN;

connect(imports);
Object.assign(globalThis, { fetch, Request, Response });

engine.handle = handle;
engine.logRefusal = logRefusal;

engine.whyNoModule = (name) =>
  logRefusal(`a job can't load the module "${name}": avoid this feature of the package, or use a webhook receiver`);

engine.finish = async (loading) => {
  let isLoaded = false;
  // If the top-level code throws, this is an unhandled rejection too.
  loading.then(() => (isLoaded = true));
  await warming.then(idle, idle);
  await unhandled()?.catch((thrown) => Promise.reject(show(thrown).toWellFormed()));
  if (!isLoaded) throw "top-level code awaits a promise that never settles: resolve it, or await it inside a handler";
  compileSchemas();
  tracePromises(false);
  scheduleCollection();
  try {
    return new TextEncoder().encode(withEarlyReads(declarations()));
  } catch (/** @type {any} */ error) {
    throw error.message;
  }
};

// Before the warm-up, because it causes collections, which discard compiled patterns.
clearFreeMemory(words.byteLength);

// Before the top-level code of the project, which must not run while there is a job.
const warming = warmUp();
await warming;
