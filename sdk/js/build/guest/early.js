// Reports reads of variables, time and randomness during the build: all jobs share what it read.
import { current, imports, needJob } from "./job.js";
import { caller } from "./stack.js";

/** A runner names it if it refuses a module of a newer SDK. */
const SDK_VERSION = "0.7.0";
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
/** Fails the build at its end, because code may catch an error. @type {string | undefined} */
let refusal;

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

/** @typedef {NonNullable<ReturnType<typeof caller>>} Caller */

/** @type {(report: (who: Caller) => void) => ProxyHandler<any>} */
function watcher(report) {
  let calls = 0;
  const note = () => {
    if (current.job || calls++ >= TRACED_CALLS_MAX) return;
    const who = caller();
    if (who) report(who);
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

const time = watcher(({ place, isImport }) => {
  if (!isImport) warn(`${place} reads the time ${SHARED} Read it inside a handler`);
});
const random = watcher(({ place, isOwn, isImport }) => {
  const draws = `${place} draws random numbers ${SHARED}`;
  if (isOwn) refusal ??= `${draws} Draw them inside a handler`;
  else warn(isImport ? `${draws} Don't rely on it for unique ids or keys` : `${draws} Draw them inside a handler`);
});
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
 * From now on, `check` sees each value from which code makes a `Date`.
 * @param {(value: unknown) => void} check
 */
export function watchNewDates(check) {
  time.construct = (target, values, subclass) => {
    check(values[0]);
    return Reflect.construct(target, values, subclass);
  };
  const { parse } = Date;
  Date.parse = (text) => {
    check(text);
    return parse(text);
  };
}

/**
 * Ends the watch, and adds the SDK's version and the variables that were read to the first declaration.
 * @param {string} declarations
 */
export function withEarlyReads(declarations) {
  if (refusal) throw new Error(refusal);
  // The proxies stay, because code may have kept `Date` to compare it.
  for (const traps of [time, random]) traps.apply = traps.construct = undefined;
  const reads = JSON.stringify([...FIXED, ...variables.values()]);
  return `{"sdk_version":"${SDK_VERSION}","checks_local_times":true,"early_env":${reads},${declarations.slice(1)}`;
}
