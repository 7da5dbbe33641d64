// Follows the answers that have not left the process yet. If it exits before them, their jobs run again.
/** @import { ServerResponse } from "node:http" */
import { setTimeout as sleep } from "node:timers/promises";

/** How long the last answers may take to leave. */
const LINGER_MS = 5_000;
/** How long a server gets to write a body that it has read. */
const WRITE_MS = 20;

export class Deliveries {
  /** @type {Set<Promise<unknown>>} */
  #open = new Set();

  /** @type {(response: ServerResponse) => void} */
  followResponse(response) {
    if (!response.destroyed) this.#follow(new Promise((resolve) => response.once("close", resolve)));
  }

  /**
   * A `Response` has no event for its end. This body shows when the server has read it.
   * @type {(bytes: Uint8Array) => ReadableStream<Uint8Array>}
   */
  followedBody(bytes) {
    let end = () => {};
    this.#follow(new Promise((resolve) => (end = () => resolve(null))));

    const chunks = [bytes];
    const pull = (/** @type {ReadableStreamDefaultController} */ body) => {
      const chunk = chunks.pop();
      if (chunk) return body.enqueue(chunk);
      body.close();
      end();
    };
    return new ReadableStream({ pull, cancel: end }, { highWaterMark: 0 });
  }

  /** Call it when all functions have ended. */
  async finish() {
    // The last answers reach this class only after some further turns.
    await sleep(WRITE_MS);

    const linger = new AbortController();
    const lingered = sleep(LINGER_MS, null, { signal: linger.signal }).catch(() => {});
    await Promise.race([Promise.all(this.#open), lingered]);
    linger.abort();

    await sleep(WRITE_MS);
  }

  /** @type {(delivered: Promise<unknown>) => void} */
  #follow(delivered) {
    this.#open.add(delivered);
    delivered.then(() => this.#open.delete(delivered));
  }
}
