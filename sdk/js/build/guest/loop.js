// The event loop of a job. It runs timers and requests until the handler or its new step has ended, with all
// that it has started.
/** @import { WitFailure, WitJob } from "../../types/runtime.js" */
/** @import { HttpEvent } from "./job.js" */
import { Permanent, Retry } from "../../src/errors.js";
import { handlers, toFailure } from "../../src/handler.js";
import { run } from "../../src/runtime.js";
import { unendedTransaction } from "../../src/sql.js";
import { Steps } from "../../src/steps.js";
import { idle, NEXT_TURN, TURNS_MAX } from "./idle.js";
import { hasMicrotasks, hasTasks, tracePromises } from "./internals.js";
import { current, imports } from "./job.js";
import { noteLocalTimes } from "./local-times.js";
import { unhandled } from "./rejections.js";
import { open, startNext, waiting } from "./requests.js";
import { caller } from "./stack.js";
import { now, Timeout, timers } from "./timers.js";

/** How long open requests go on after the attempt has failed. */
const GRACE_MS = 1_000;
/** The share of the job's remaining time that requests get after the handler has returned. */
const LEFT_REQUESTS_SHARE = 0.8;
const NEVER_SETTLES =
  "the handler waits for a promise that never settles: no timer or request is left. " +
  "Look for a `new Promise` that doesn't call resolve or reject on every path";

/** An event that comes after the timers that are due. @type {[number, HttpEvent] | undefined} */
let held;
let lastWasTimer = false;
/** Ends the time of the requests that outlive the handler. @type {Timeout | undefined} */
let cutoff;
let hasWarnedOfInterval = false;
let hasWarnedOfRandom = false;
const steps = new Steps(imports.steps, (thrown) => current.fail(thrown));
/** @param {Timeout} timer */
const holdsJob = (timer) => timer.hasRef() && !timer.repeats;

current.beforeRandom = (name) => {
  const handler = handlers.find(({ kind }) => kind === current.job?.kind);
  if (!handler?.declaration.steps || steps.key !== undefined) {
    // No code outside a step runs after a step has opened.
    current.beforeRandom = () => {};
    return;
  }

  const message = `crypto.${name} outside a step gives a new value after each step: call it inside a step`;
  if (caller()?.isOwn) {
    const error = new Permanent(message);
    current.fail(error);
    throw error;
  }
  // A package may only need an id for its client.
  if (!hasWarnedOfRandom) imports.host.log("warn", message);
  hasWarnedOfRandom = true;
};

/** @param {WitJob} job */
export async function handle(job) {
  /** @type {Uint8Array | undefined} */
  let result;
  /** @type {WitFailure | undefined} */
  let failure;
  current.job = job;
  current.fail = (thrown) => {
    const next = toFailure(thrown, imports);
    failure ??= next;
  };
  // The bindings make their promises meanwhile, and are then in no stack.
  await NEXT_TURN;
  run(job, steps, tracePromises).then(
    (bytes) => {
      result = bytes;
    },
    (failed) => {
      failure ??= failed;
    },
  );
  tracePromises(true);
  for (;;) {
    // Most jobs need only these turns, which cost less than a call of `idle`.
    for (let count = 0; count < TURNS_MAX && hasMicrotasks(); count++) await NEXT_TURN;
    if (hasMicrotasks() || hasTasks()) await idle();
    const rejected = unhandled();
    if (rejected) {
      imports.host.log("error", "a promise was rejected, and nothing awaits it: add `await` or `.catch(...)`");
      await rejected.catch(current.fail);
    }
    if (steps.waiting.length > 0) steps.check();
    if (failure) break;
    if (startNext()) continue;
    const hasEnded = result ?? steps.value;
    if (steps.waiting.length > 0) {
      steps.advance(Boolean(result), timers.some(holdsJob));
    } else if (hasEnded && open.size === 0) {
      if (timers.length > 0 && runLeftTimer()) continue;
      const unended = unendedTransaction(imports.sql);
      tracePromises(false);
      if (!unended) return result ?? imports.steps.end(String(steps.value));
      current.fail(unended);
    } else if (open.size === 0 && timers.length === 0) {
      current.fail(unendedTransaction(imports.sql) ?? new Retry(NEVER_SETTLES));
    } else if (hasEnded) {
      turnAfterReturn();
    } else {
      turn();
    }
  }
  if (open.size > 0) finishOpenRequests();
  if (open.size + waiting.size > 0) imports.host.log("warn", `the attempt ends, and drops ${unfinished()}`);
  throw failure;
}

/**
 * Runs the next timer, or passes on the next event. The clock decides between them, because the replay of a changed
 * handler has the recorded clock, but may get each response at once.
 */
function turn() {
  const timer = timers[0];
  const leftMs = timer ? timer.due - now() : Infinity;
  if (open.size > 0 || leftMs > 0) held ??= wait(leftMs);
  const isDue = timer !== undefined && timer.due <= now();
  // Timers that are always due take turns with the requests.
  const hasHadItsTurn = leftMs <= 0 && lastWasTimer;
  lastWasTimer = !held || (isDue && !hasHadItsTurn);
  if (lastWasTimer) fire(timer);
  else passOn();
}

/**
 * A request that outlives the handler fails before the job would time out. If it has lost a `Promise.race`, the job then
 * completes. If an `await` was forgotten, the rejection is unhandled.
 */
function turnAfterReturn() {
  if (!cutoff) {
    imports.host.log("info", `the handler has returned, and the job finishes ${unfinished()}`);
    cutoff = new Timeout(() => {}, remainingMs() * LEFT_REQUESTS_SHARE, false).unref();
  }
  if (timers.includes(cutoff) || isInExtraTime()) return turn();
  imports.host.log("warn", `the job's timeout is near, so it drops ${unfinished()}: await or abort each request`);
  for (const exchange of [...open.values(), ...waiting]) exchange.timeOut();
}

function passOn() {
  tracePromises(false);
  if (held) open.get(held[0])?.take(held[1]);
  tracePromises(true);
  held = undefined;
}

/** @param {number} ms */
function wait(ms) {
  return imports.requests.wait(ms === Infinity ? undefined : BigInt(Math.max(Math.ceil(ms * 1e6), 0)));
}

/** @param {Timeout} timer */
function fire(timer) {
  try {
    timer.fire();
  } catch (thrown) {
    current.fail(thrown);
  }
}

/**
 * Most timers that outlive the handler have lost a `Promise.race`, and waiting for them would hold the job's transaction.
 * So such a timer runs early, and waits for its time only before its first effect. Returns whether there was one.
 */
function runLeftTimer() {
  const next = timers.find((one) => one.hasRef());
  if (next?.repeats && !hasWarnedOfInterval) {
    hasWarnedOfInterval = true;
    imports.host.log("warn", "the job doesn't wait for an interval: call clearInterval before you return, or unref()");
  }
  const timer = timers.find(holdsJob);
  if (!timer) return false;
  if (!areEffectsWatched) watchEffects();
  current.beforeEffect = () => {
    const leftMs = timer.due - now();
    if (leftMs >= timeoutMsMax()) {
      const why = `a timer of ${timer.ms} ms has work to do after the job's timeout`;
      const error = new Permanent(`${why}: clear it, or use job.enqueue with a delay`);
      current.fail(error);
      throw error;
    }
    current.beforeEffect = () => {};
    if (leftMs > 0) wait(leftMs);
  };
  fire(timer);
  return true;
}

let areEffectsWatched = false;
function watchEffects() {
  areEffectsWatched = true;
  for (const functions of /** @type {Record<string, Function>[]} */ ([imports.jobs, imports.sql, imports.state])) {
    for (const [name, call] of Object.entries(functions)) {
      functions[name] = (/** @type {unknown[]} */ ...values) => {
        current.beforeEffect();
        return call(...values);
      };
    }
  }
}
// The namespace of a module can't be changed.
Object.assign(imports, { jobs: { ...imports.jobs }, sql: { ...imports.sql }, state: { ...imports.state } });
const runStatement = imports.sql.run;
imports.sql.run = (database, text, parameters) => noteLocalTimes(runStatement(database, text, parameters));

/** A request may report the failure. The code that waits for it doesn't run any more. */
function finishOpenRequests() {
  for (const exchange of open.values()) exchange.resolve = exchange.reject = () => {};
  const graceMs = isInExtraTime() ? GRACE_MS : Math.min(GRACE_MS, remainingMs() / 2);
  const end = now() + graceMs;
  passOn();
  while (open.size > 0 && now() < end) {
    held = wait(end - now());
    passOn();
  }
}

function remainingMs() {
  return Number(current.job?.deadline) - Date.now();
}

/** A job that has waited for a core runs on after its deadline. Only the runner has its remaining time, so nothing is dropped early. */
function isInExtraTime() {
  return remainingMs() <= 0;
}

/** An upper bound of the timeout, because a job never starts before it is due. The due time is on the store's clock. */
function timeoutMsMax() {
  const sinceDueMs = Number(current.job?.deadline) - Number(current.job?.dueAt);
  return Math.max(sinceDueMs, remainingMs());
}

function unfinished() {
  const all = [...open.values(), ...waiting];
  const { method, url } = all[0].sent;
  return `${method} ${url.origin}${all.length > 1 ? ` and ${all.length - 1} more` : ""}`;
}
