// Reports reads of variables, time and randomness during the build: all jobs share what it read.
import { current, imports, needJob } from "./job.js";
import { caller } from "./stack.js";

/** A runner names it if it refuses a module of a newer SDK. */
const SDK_VERSION = "0.6.0";
/** A stack takes time, and a loop may draw a million numbers. */
const TRACED_CALLS_MAX = 1000;
export const ZONE = { assumed: ["UTC", "Etc/UTC"], remedy: "Date is always in UTC, so remove TZ and pass `timeZone`" };
/** The engine has no local time zone, and the bundler drops the code of other environments. */
const FIXED = [
  { name: "TZ", place: "Date", ...ZONE },
  { name: "NODE_ENV", place: "the bundler", assumed: ["production"], remedy: "give your variable another name" },
];
const SHARED = "during the build, so all jobs get the same value.";
/** @type {Map<string, { name: string, place: string, warn_only: boolean }>} */
const variables = new Map();
/** @type {Set<string>} */
const warnings = new Set();

/** @param {string} name `*` for all variables. */
export function noteVariable(name) {
  const { place, isOwn, isImport } = caller() ?? {};
  if (!place) return;
  const warn_only = isImport || (name === "*" && !isOwn);
  if (!variables.has(name + warn_only)) variables.set(name + warn_only, { name, place, warn_only });
  if (!isOwn) return;
  if (name === "*")
    warn(`${place} reads all variables during the build, where none is set. Read them inside a handler`);
  else warn(`${place} reads the variable ${name} during the build, where it is not set. Read it inside a handler`);
}

/** @param {string} text */
function warn(text) {
  if (!warnings.has(text)) imports.host.log("warn", `warning: ${text}`);
  warnings.add(text);
}

/** @type {(text: string, ofImport?: string) => ProxyHandler<any>} */
function watcher(text, ofImport) {
  let calls = 0;
  const note = () => {
    if (current.job || calls++ >= TRACED_CALLS_MAX) return;
    const who = caller();
    const warning = who?.isImport ? ofImport : text;
    if (who && warning) warn(`${who.place} ${warning}`);
  };
  return {
    apply(target) {
      note();
      return target();
    },
    construct(target, values, subclass) {
      if (values.length === 0) note();
      return Reflect.construct(target, values, subclass);
    },
  };
}

const time = watcher(`reads the time ${SHARED} Read it inside a handler`);
const draws = `draws random numbers ${SHARED}`;
const random = watcher(`${draws} Draw them inside a handler`, `${draws} Don't rely on it for unique ids or keys`);
Math.random = new Proxy(Math.random, random);
Date.now = new Proxy(Date.now, time);
globalThis.Date = Date.prototype.constructor = new Proxy(Date, time);

for (const name of /** @type {const} */ (["getRandomValues", "randomUUID"])) {
  const draw = /** @type {(...values: unknown[]) => unknown} */ (crypto[name]).bind(crypto);
  const value = (/** @type {unknown[]} */ ...values) => {
    needJob(`crypto.${name}`);
    current.beforeRandom(name);
    return draw(...values);
  };
  Object.defineProperty(crypto, name, { value, configurable: true, writable: true });
}

/**
 * Ends the watch, and adds the SDK's version and the variables that were read to the first declaration.
 * @param {string} declarations
 */
export function withEarlyReads(declarations) {
  // The proxies stay, because code may have kept `Date` to compare it.
  for (const traps of [time, random]) traps.apply = traps.construct = undefined;
  const reads = JSON.stringify([...FIXED, ...variables.values()]);
  return `{"sdk_version":"${SDK_VERSION}","early_env":${reads},${declarations.slice(1)}`;
}
