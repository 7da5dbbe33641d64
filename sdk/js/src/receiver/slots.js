// Limits the jobs that run at once in a process, and lets a repeated request share the first one's run.
/** @import { Attempt, Limits } from "./attempt.js" */
/** @import { Answer } from "./protocol.js" */
import { MIB } from "../checks.js";
import { answer } from "./protocol.js";

const COMPLETED_MAX = 1_000;
const COMPLETED_BYTES_MAX = 8 * MIB;

export class Slots {
  isClosed = false;
  #count;
  /** @type {Map<string, {attempt: Attempt, answer: Promise<Answer>}>} By Webhook-Id. */
  #running = new Map();
  /** @type {Map<string, Answer>} By Webhook-Id, the oldest first. */
  #completed = new Map();
  #completedBytes = 0;

  /** @param {number} count */
  constructor(count) {
    this.#count = count;
  }

  /** @type {(webhookId: string) => Answer | Promise<Answer> | undefined} */
  earlierAnswer(webhookId) {
    return this.#completed.get(webhookId) ?? this.#running.get(webhookId)?.answer;
  }

  /** @type {() => Answer | undefined} The answer to a new job, unless it gets a slot. */
  refusal() {
    if (this.isClosed) return answer("unavailable", 503, "the receiver is shutting down");
    if (this.#running.size < this.#count) return undefined;
    if (!this.#isHeldByOverdue()) return answer("busy", 503, `all ${this.#count} slots are in use`);

    const kinds = [...new Set(this.#attempts().map((attempt) => attempt.kind))].sort().join(", ");
    const why = `restart the receiver: functions past their deadline hold all its ${this.#count} slots: ${kinds}`;
    return answer("unavailable", 503, why);
  }

  /**
   * The function keeps its slot until it ends, even if the answer comes earlier.
   * @type {(webhookId: string, attempt: Attempt, run: (signal: AbortSignal) => Promise<Answer>, limits: Limits) => Promise<Answer>}
   */
  run(webhookId, attempt, run, limits) {
    const runAndRelease = async (/** @type {AbortSignal} */ signal) => {
      try {
        return this.#remember(webhookId, await run(signal));
      } finally {
        this.#running.delete(webhookId);
      }
    };
    const answered = attempt.start(runAndRelease, limits);
    this.#running.set(webhookId, { attempt, answer: answered });
    return answered;
  }

  /**
   * Anyone may ask, so the answer names no job. Its outcome keeps a runner from taking it for a completion.
   * @type {() => Answer}
   */
  health() {
    if (this.isClosed) return answer("unavailable", 503, "the receiver is shutting down");
    if (this.#isHeldByOverdue() || this.#attempts().some((attempt) => attempt.isStuck)) {
      return answer("unavailable", 503, "functions hang: restart the receiver");
    }
    return answer("unavailable", 200, "ok");
  }

  /** Refuses new jobs, and waits until each running one has an answer. */
  async close() {
    this.isClosed = true;
    await Promise.all(Array.from(this.#running.values(), (running) => running.answer));
  }

  #attempts() {
    return Array.from(this.#running.values(), (running) => running.attempt);
  }

  #isHeldByOverdue() {
    return this.#running.size >= this.#count && this.#attempts().every((attempt) => attempt.isOverdue);
  }

  /** @type {(webhookId: string, ended: Answer) => Answer} */
  #remember(webhookId, ended) {
    if (ended.headers["hourhand-outcome"] !== "completed") return ended;

    this.#completed.set(webhookId, ended);
    this.#completedBytes += ended.body.length;
    for (const [oldest, { body }] of this.#completed) {
      if (this.#completed.size <= COMPLETED_MAX && this.#completedBytes <= COMPLETED_BYTES_MAX) break;
      this.#completed.delete(oldest);
      this.#completedBytes -= body.length;
    }
    return ended;
  }
}
