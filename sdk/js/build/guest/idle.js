// Waits until no other code is ready to run.
import { hasMicrotasks, hasTasks } from "./internals.js";

const NOTHING = new Blob();
/** To await any other value makes a promise. */
export const NEXT_TURN = Promise.resolve();
/** A few turns in the queue of microtasks cost less than a task. */
export const TURNS_MAX = 16;

/** Resolves when the engine has no microtask or task left. Two callers at once would wait for each other. */
export async function idle() {
  for (let turn = 0; turn === 0 || hasMicrotasks() || hasTasks(); turn++) {
    if (turn < TURNS_MAX) await NEXT_TURN;
    // The engine reads a `Blob` in a task, which runs after all microtasks and earlier tasks.
    else await NOTHING.stream().getReader().read();
  }
}
