// Async control flow, timers, errors and the environment.
// biome-ignore-all lint: the programs keep the habits of ordinary code.
import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { setTimeout as delay } from "node:timers/promises";

const sleep = <T>(ms: number, value?: T) => new Promise<T | undefined>((resolve) => setTimeout(resolve, ms, value));

export async function settleAll(): Promise<unknown> {
  const results = await Promise.allSettled([sleep(5, "a"), Promise.reject(new Error("b"))]);
  return results.map((result) => (result.status === "fulfilled" ? result.value : result.reason.message));
}

export async function firstMirror(): Promise<unknown> {
  const failed = await Promise.any([Promise.reject(1), Promise.reject(2)]).catch((error) => [error.name, error.errors]);
  return [await Promise.any([Promise.reject(0), sleep(1, "b")]), failed];
}

export async function raceTimeout(): Promise<unknown> {
  let timer;
  const limit = new Promise((_, reject) => (timer = setTimeout(() => reject(new Error("late")), 60000)));
  try {
    return await Promise.race([sleep(5, "done"), limit]);
  } finally {
    clearTimeout(timer);
  }
}

export async function workerPool(): Promise<unknown> {
  const queue = [1, 2, 3, 4, 5].entries();
  const results: unknown[] = [];
  await Promise.all(
    [0, 1].map(async () => {
      for (const [i, n] of queue) results[i] = await sleep(2, n * n);
    }),
  );
  return results;
}

export async function backoff(): Promise<unknown> {
  const waits = [];
  for (let attempt = 0; attempt < 3; attempt++) waits.push(await delay(2 ** attempt, attempt));
  return waits;
}

export async function pages(): Promise<unknown> {
  const seen: unknown[] = [];
  async function* rows() {
    try {
      for (let page = 0; ; page++) yield* (await sleep(1, [page * 2, page * 2 + 1]))!;
    } finally {
      seen.push("closed");
    }
  }
  for await (const row of rows()) if (seen.push(row) === 3) break;
  return seen;
}

export async function taskOrder(): Promise<unknown> {
  const order = [];
  setTimeout(() => order.push("timer"));
  queueMicrotask(() => order.push("microtask"));
  Promise.resolve().then(() => order.push("then"));
  order.push("now");
  await sleep(10);
  return order;
}

export function poll(): unknown {
  let polls = 0;
  return new Promise((resolve) => {
    const timer = setInterval(() => {
      if (++polls < 3) return;
      clearInterval(timer);
      resolve(polls);
    }, 2);
  });
}

export async function yieldToLoop(): Promise<unknown> {
  await new Promise((resolve) => setImmediate(resolve));
  return new Promise((resolve) => process.nextTick(resolve, "ticked"));
}

export function heartbeat(): unknown {
  const timer = setInterval(() => {}, 1000).unref();
  clearInterval(timer);
  return timer.hasRef();
}

export async function elapsed(): Promise<unknown> {
  const [wall, precise] = [Date.now(), performance.now()];
  await sleep(20);
  return [Date.now() - wall >= 15, performance.now() - precise >= 15];
}

export function cancel(): unknown {
  const controller = new AbortController();
  const seen: string[] = [];
  controller.signal.addEventListener("abort", (event) => seen.push(event.type), { once: true });
  controller.abort();
  return [seen, controller.signal.aborted, controller.signal.reason.name, controller.signal.reason.message];
}

export function progressEvents(): unknown {
  const [emitter, seen] = [new EventEmitter(), [] as number[]];
  emitter.once("row", (n) => seen.push(-n)).on("row", (n) => seen.push(n));
  return [emitter.emit("row", 1), emitter.emit("row", 2), seen];
}

export function customError(): unknown {
  class PaymentError extends Error {
    constructor(
      readonly code: string,
      options: ErrorOptions,
    ) {
      super(`declined: ${code}`, options);
      this.name = this.constructor.name;
      Error.captureStackTrace(this, this.constructor);
    }
  }
  const error = new PaymentError("funds", { cause: new TypeError("inner") });
  return [String(error), String(error.cause), JSON.stringify(error)];
}

export function stackHeadline(): unknown {
  return new RangeError("too many").stack!.split("\n")[0];
}

export function errorKinds(): unknown {
  const loop: any = {};
  loop.self = loop;
  return [
    () => loop.a.b,
    () => JSON.stringify(loop),
    () => BigInt("1.5"),
    () => decodeURIComponent("%"),
    () => new URL("x"),
    () => new Date(NaN).toISOString(),
    () => atob("*"),
  ].map((attempt) => {
    try {
      return attempt();
    } catch (error: any) {
      return [error.name, error.code];
    }
  });
}

export function invariants(): unknown {
  assert.deepEqual({ a: [1] }, { a: [1] });
  try {
    assert(false, "total must be positive");
  } catch (error: any) {
    return [error.code, error.message];
  }
}

export function settings(): unknown {
  const { BATCH_SIZE = "50" } = process.env;
  return [process.env.SHOP_REGION, Number(BATCH_SIZE), "NO_SUCH_FLAG" in process.env];
}

export function stateMachine(): unknown {
  enum State {
    New,
    Paid,
  }
  class Order {
    #state = State.New;
    pay() {
      this.#state = State.Paid;
      return this;
    }
    toJSON() {
      return { state: State[this.#state] };
    }
  }
  return new Order().pay();
}

export function deepTree(): unknown {
  const depth = (n: number): number => (n ? 1 + depth(n - 1) : 0);
  return [depth(2000), Math.max(...Array.from({ length: 50000 }, (_, i) => i))];
}

export function logging(): unknown {
  console.time("batch");
  console.table([{ id: 1 }]);
  console.info("%d done", 1, new Map([[1, 2n]]));
  console.timeEnd("batch");
  return "logged";
}
