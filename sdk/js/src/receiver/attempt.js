// One call of a job's function, and what happens when it runs too long.
/** @import { Answer } from "./protocol.js" */
import { answer } from "./protocol.js";

/**
 * @typedef {object} Limits
 * @property {number | undefined} deadline In milliseconds since 1970.
 * @property {number | undefined} hardLimitMs
 * @property {() => void} onStuck
 */

export class Attempt {
  isOverdue = false;
  /** It has passed the hard limit, and only the end of the process can end it. */
  isStuck = false;
  #timeout = new AbortController();

  /**
   * @param {{kind: string, id: string}} job
   * @param {string} stack Where the function is defined. Node.js keeps no stack of a function that waits.
   */
  constructor({ kind, id }, stack) {
    this.kind = kind;
    this.id = id;
    this.stack = stack;
  }

  /**
   * Resolves when the function has ended, or at the hard limit.
   * @type {(run: (signal: AbortSignal) => Promise<Answer>, limits: Limits) => Promise<Answer>}
   */
  start(run, { deadline, hardLimitMs, onStuck }) {
    return new Promise((resolve, reject) => {
      const passHardLimit = () => {
        const limit = `the hard limit of ${Number(hardLimitMs) / 1000} s`;
        this.isStuck = true;
        this.#pass(limit);
        resolve(answer("retry", 500, `the function has passed ${limit}`));
        onStuck();
      };
      const deadlineTimer = deadline && setTimeout(() => this.#pass("its deadline"), deadline - Date.now());
      const hardLimitTimer = hardLimitMs && setTimeout(passHardLimit, hardLimitMs);

      run(this.#timeout.signal)
        .then(resolve, reject)
        .finally(() => {
          clearTimeout(deadlineTimer);
          clearTimeout(hardLimitTimer);
        });
    });
  }

  /** @type {(limit: string) => void} */
  #pass(limit) {
    this.isOverdue = true;
    const { id, kind, stack } = this;
    console.error("hourhand: job %s of kind %s has passed %s, in the function defined\n%s", id, kind, limit, stack);
    this.#timeout.abort(new DOMException(`the job has passed ${limit}`, "TimeoutError"));
  }
}
