// `process.env`. It is one object in the build and in the job, so top-level code may keep it.
import { noteVariable, ZONE } from "./early.js";
import { current, engine, imports } from "./job.js";

/** @type {Record<string | symbol, string>} */
const variables = { NODE_ENV: "production" };
/** What the code has set or deleted wins over the manifest. @type {Set<string | symbol>} */
const changed = new Set();
let isLoaded = false;

/** @param {string | symbol} name */
function read(name) {
  if (!current.job) {
    const isUnknown = typeof name === "string" && name !== "toJSON" && !(name in variables) && !changed.has(name);
    if (isUnknown) noteVariable(name);
  } else if (!isLoaded) {
    isLoaded = true;
    const pairs = imports.environment.getEnvironment();
    for (let at = 0; at < pairs.length; at++) if (!changed.has(pairs[at][0])) variables[pairs[at][0]] = pairs[at][1];
  }
  return variables;
}

const env = new Proxy(variables, {
  get: (_, name) => read(name)[name],
  has: (_, name) => name in read(name),
  getOwnPropertyDescriptor: (_, name) => Reflect.getOwnPropertyDescriptor(read(name), name),
  ownKeys: () => Reflect.ownKeys(read("*")),
  set(_, name, value) {
    if (name === "TZ" && !ZONE.assumed.includes(value)) {
      throw new RangeError(`process.env.TZ can't be ${value}: ${ZONE.remedy}`);
    }
    changed.add(name);
    return Reflect.set(variables, name, String(value));
  },
  deleteProperty(_, name) {
    changed.add(name);
    return Reflect.deleteProperty(variables, name);
  },
});

// The engine can't clone a proxy.
const clone = structuredClone;
globalThis.structuredClone = (value, options) => {
  try {
    return clone(value === env ? { ...value } : value, options);
  } catch (error) {
    if (!(error instanceof DOMException) || error.name !== "DataCloneError") throw error;
    const remedy = "leave out functions and proxies, and write { ...process.env } for process.env";
    throw new DOMException(`${error.message}: ${remedy}`, error.name);
  }
};

/** @type {(callback: (...values: unknown[]) => void, ...values: unknown[]) => void} */
const nextTick = (callback, ...values) => queueMicrotask(() => callback(...values));
// Packages test for `process` before they read a variable. They know this shape from bundlers, as "not Node.js".
const process = { env, browser: true, version: "", versions: {}, argv: [], cwd: () => "/", nextTick };
for (const owner of [globalThis, engine]) Object.assign(owner, { process });
