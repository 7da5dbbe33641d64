// Finds state for which the engine has no API in the engine's own memory. This runs during the build, and each place is
// checked before its use. The names in backticks are those in the sources of StarlingMonkey and SpiderMonkey.
import { imports } from "./job.js";

/** The index of the static variable `unhandledRejectedPromises`, in words. */
const REJECTED = 597_823;
/** The index of the event loop's `queue`. */
const TASKS = 597_836;
/** The index of `CONTEXT`, and the offset of its `ContextOptions`, in words. */
const [CONTEXT, OPTIONS] = [REJECTED - 12, 28];
const ASYNC_STACK = 0x100;
/** The second word of a value is its type. */
const OBJECT_TAG = 0xffff_ff8c;

/** @type {{ buffer: ArrayBuffer }} */
const memory = imports.state.increment.constructor("return $memory")();
const MARK = 0x5eed_cafe;
// Too large for the nursery, so its elements don't move.
const probe = Array(1024).fill(0).fill(MARK, 0, 2);
export const words = new Uint32Array(memory.buffer);

/** @type {(holds: boolean, what: string) => void} */
function expect(holds, what) {
  // Only a string reaches the user this early.
  if (holds) return;
  throw `expected the engine of componentize-js 0.23.0, and this one differs in ${what}: run \`npm install -D -E @bytecodealliance/componentize-js@0.23.0\``;
}

/**
 * The indexes of the `count` words that have the value, and whose neighbours fit.
 * @type {(what: string, count: number, value: number, fits: (at: number) => boolean) => number[]}
 */
export function find(what, count, value, fits) {
  const found = [];
  for (let at = TASKS; found.length < count;) {
    at = words.indexOf(value, at + 1);
    expect(at >= 0, what);
    if (fits(at)) found.push(at);
  }
  return found;
}

// An object leads to its shape, base shape, class, and the name of that.
const follow = (/** @type {number} */ address) => words[address / 4];
const nameOfClass = follow(follow(follow(follow(words[REJECTED]))));
expect(String.fromCharCode(...new Uint8Array(words.buffer).subarray(nameOfClass).slice(0, 4)) === "Set\0", "promises");
const [slot] = find("arrays", 1, MARK, (at) => words[at - 1] === probe.length && words[at + 2] === MARK);
words.set([words[REJECTED], OBJECT_TAG], slot);
/** The rejected promises without a handler, oldest first. @type {Set<Promise<unknown>>} */
export const rejected = probe[0];

// A vector of three pointers, and the number of calls that are running.
export const hasTasks = () => words[TASKS] !== words[TASKS + 1];
expect(!hasTasks() && words[TASKS + 3] === 1, "tasks");

// A `Fifo` is two vectors of four words. Its first entry goes to the front one, which is empty only if both are.
const REAR_LENGTH = 300;
const REAR_CAPACITY = 512;
for (let count = 0; count < 1 + REAR_LENGTH; count++) queueMicrotask(() => {});
const [rear] = find("microtasks", 1, REAR_LENGTH, (at) => words[at - 4] === 1 && words[at + 1] === REAR_CAPACITY);
export const hasMicrotasks = () => words[rear - 4] > 0;

const options = words[CONTEXT] / 4 + OPTIONS;
const TRACING = words[options];
expect((TRACING & (3 * ASYNC_STACK)) === ASYNC_STACK, "options");
/**
 * For the callers in an error's stack, the engine records a stack and the time when a promise is made, and when it
 * settles. That costs far more than the promise, so it is off for our own.
 * @param {boolean} isOn
 */
export function tracePromises(isOn) {
  words[options] = isOn ? TRACING : TRACING - ASYNC_STACK;
}

/** Allocates until a new object has moved. */
export function emptyNursery() {
  probe[0] = {};
  const address = words[slot];
  for (let count = 0; count < 20_000 && words[slot] === address; count++) probe[1] = new Array(100);
}
