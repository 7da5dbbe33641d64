// Ends the process if its event loop is blocked for too long. No timer fires then, so a thread of its own watches.
import { writeSync } from "node:fs";
import { isMainThread, Worker, workerData } from "node:worker_threads";

const BEAT_MS = 1_000;
/** Added to the hard limit, and also the time that the main thread gets to exit. */
const GRACE_MS = 5_000;
/** The inspector runs this inside the blocked code, so the stack is that code's. */
const LOG_STACK_AND_EXIT = "console.error(new Error('it is here').stack), process.reallyExit(1)";

/** @type {(hardLimitMs: number) => void} */
export function guardEventLoop(hardLimitMs) {
  const beats = new Int32Array(new SharedArrayBuffer(4));
  const beat = () => {
    Atomics.add(beats, 0, 1);
    Atomics.notify(beats, 0);
  };
  setInterval(beat, BEAT_MS).unref();

  // The application's loaders must not run in this thread.
  const options = { workerData: { beats, hardLimitMs }, execArgv: [], env: {} };
  const worker = new Worker(new URL(import.meta.url), options);
  worker.on("error", (error) => console.error("hourhand: no guard against a blocked event loop:", error));
  worker.unref();
}

/** @type {(data: {beats: Int32Array, hardLimitMs: number}) => Promise<void>} */
async function watch({ beats, hardLimitMs }) {
  const isBeating = (/** @type {number} */ ms) => Atomics.wait(beats, 0, Atomics.load(beats, 0), ms) !== "timed-out";
  while (isBeating(hardLimitMs + GRACE_MS));

  writeSync(2, "hourhand: the receiver exits, because a function has blocked it for longer than the hard limit\n");
  try {
    const session = new (await import("node:inspector")).Session();
    session.connectToMainThread();
    session.post("Runtime.evaluate", { expression: LOG_STACK_AND_EXIT });
    isBeating(GRACE_MS);
  } finally {
    // The inspector doesn't reach a thread that waits in a system call.
    process.kill(process.pid, "SIGKILL");
  }
}

if (!isMainThread) await watch(workerData);
