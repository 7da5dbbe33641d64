// Waits until no other code is ready to run.
import { hasMicrotasks, hasTasks } from "./internals.js";

const NOTHING = new Blob();
/** A few turns in the queue of microtasks cost less than a task. */
const TURNS_MAX = 16;

/** Resolves when the engine has no microtask or task left. Two callers at once would wait for each other. */
export async function idle() {
  let turns = 0;
  // The engine reads a `Blob` in a task, which runs after all microtasks and earlier tasks.
  do await (turns++ < TURNS_MAX ? undefined : NOTHING.stream().getReader().read());
  while (hasMicrotasks() || hasTasks());
}
