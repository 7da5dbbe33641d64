// The handlers for cases.toml, as in guest-examples/fixtures/cases.
import { Decode, handler, Permanent, type Priority, Refused, Retry, Snooze, SqlError } from "hourhand";
import { z } from "zod";

export const allSettings = handler(
  "all.settings",
  {
    timeout: "1m30s",
    maxAttempts: 7,
    backoff: "exp(5s, 10m, 10%)",
    keepResults: true,
    memory: "96MiB",
    http: ["https://shop.example"],
    env: ["MODE"],
    secrets: ["mail_key"],
    enqueue: ["mail*"],
    state: true,
    cron: "30 2 29 2 *",
    tz: "Europe/Berlin",
  },
  (_, job) => ({ max_attempts: job.maxAttempts, backoff_ms: job.retryDelay() }),
);

export const nothing = handler(
  "nothing",
  { backoff: "none", keepResults: false, http: [], env: [], secrets: [], enqueue: [], state: false },
  () => {},
);

export const echo = handler("echo", (payload) => [payload]);

export const reverse = handler("reverse", { payload: "bytes" }, (bytes) => bytes.reverse());

const Order = z.object({ name: z.string("expected a string") });

export const greet = handler("greet", { payload: Order }, ({ name }) => `hello, ${name}`);

type Failing = { how: string; ms: number };

export const fail = handler("fail", { backoff: "fixed(30s)", maxAttempts: 3 }, async (failing: Failing, job) => {
  job.state.set("failed", true);
  job.enqueue("mail");
  switch (failing.how) {
    case "retry":
      throw new Retry("no bank in Zürich", { after: failing.ms });
    case "permanent":
      throw new Permanent("no such order");
    case "snooze":
      throw new Snooze(failing.ms);
    case "decode":
      throw new Decode("no order");
    case "denied":
      return job.secret("other_key");
    case "result":
      return () => {};
    default:
      throw new RangeError("a bug");
  }
});

export const report = handler("report", (_, job) => {
  job.log.error("one");
  job.log.warn("two");
  job.log.info("three 🍵 %s {}");
  job.log.debug("four");
  job.log.trace("five");
  job.progress(0);
  job.progress(50, "größer");
  job.progress(250, "done");
});

export const facts = handler("facts", (_, job) => ({
  id: job.id,
  kind: job.kind,
  queue: job.queue,
  attempt: [job.attempt, job.maxAttempts],
  is_last_attempt: job.isLastAttempt,
  is_cancelled: job.isCancelled(),
  due_ms: job.dueAt.getTime(),
  meta: job.meta,
  scheduled_for: job.scheduledFor,
  backoff_ms: job.facts.backoff_ms,
}));

export const environment = handler("environment", () => {
  console.log("%cprinted é\nin %s piece", "color: red", "one");
  return { mode: process.env.MODE, path: process.env.PATH };
});

// A package may keep the function.
const { random } = Math;
let jobs = 0;

export const fresh = handler("fresh", { timeout: "10m" }, (_, job) => ({
  random: [random(), Math.random(), crypto.randomUUID(), crypto.getRandomValues(new Uint32Array(2)).join()],
  jobs: ++jobs,
  enqueued_ms: job.enqueuedAt.getTime(),
  now_ms: Date.now(),
  deadline_ms: job.deadline.getTime(),
  remaining_ms: job.remainingMs(),
  traceparent: job.traceparent,
}));

export const untilCancelled = handler("until_cancelled", { timeout: "10m" }, async (_, job) => {
  job.progress(1, "waiting");
  while (!job.isCancelled()) await new Promise((resolve) => setTimeout(resolve, 5));
  job.log.info("cleaned up");
});

/** The answer to a call, or its refusal as `REASON: message`. */
function answer(call: () => unknown): unknown {
  try {
    return call();
  } catch (error) {
    if (error instanceof Refused) return `${error.reason}: ${error.message}`;
    if (!(error instanceof SqlError)) throw error;
    const { message, sqlstate, code, constraint, refusal } = error;
    return refusal ? `${refusal}: ${message}` : { message, sqlstate, code, constraint };
  }
}

export const secret = handler("secret", (name: string, job) =>
  answer(() => {
    job.log.info("read", job.secret(name));
    return job.secret(name);
  }),
);

type Texts = "id" | "queue" | "tenant" | "id_until" | "ordering_key" | "limit_key" | "batch" | "after_batch";
type Numbers = "delay_ms" | "at_ms" | "max_attempts" | "timeout_ms" | "id_until_ms" | "deadline_ms" | "deadline_at_ms";
type NewJob = {
  kind: string;
  payload?: unknown;
  bytes?: number[];
  priority?: Priority;
  on_conflict?: "replace";
} & Partial<Record<Texts, string> & Record<Numbers, number>>;

export const enqueue = handler("enqueue", (children: NewJob[], job) =>
  children.map((child) =>
    answer(() =>
      job.enqueue(child.kind, child.bytes ? new Uint8Array(child.bytes) : child.payload, {
        id: child.id,
        queue: child.queue,
        priority: child.priority,
        delay: child.delay_ms,
        at: child.at_ms ? new Date(child.at_ms) : undefined,
        deadline: child.deadline_at_ms ? new Date(child.deadline_at_ms) : child.deadline_ms,
        maxAttempts: child.max_attempts,
        timeout: child.timeout_ms,
        meta: { tenant: child.tenant },
        idUntil: child.id_until ?? child.id_until_ms,
        onConflict: child.on_conflict,
        orderingKey: child.ordering_key,
        limitKey: child.limit_key,
        batch: child.batch,
        afterBatch: child.after_batch,
      }),
    ),
  ),
);

type Step = { call: string; key: string; value: number; bytes: number[]; of?: string[] };

export const state = handler("state", (steps: Step[], job) =>
  steps.map(({ call, key, value, bytes, of = [] }) => {
    const entries = of.reduce((outer, scope) => outer.of(scope), job.state);
    const calls: Record<string, () => unknown> = {
      get: () => entries.get(key),
      get_bytes: () => entries.getBytes(key) && [...(entries.getBytes(key) ?? [])],
      set: () => entries.set(key, value),
      set_bytes: () => entries.setBytes(key, new Uint8Array(bytes)),
      delete: () => entries.delete(key),
      increment: () => entries.increment(key, BigInt(value)),
    };
    return answer(calls[call]);
  }),
);

type Asked = {
  method?: string;
  url: string;
  headers?: Record<string, string>;
  json?: unknown;
  body?: string;
  follow?: boolean;
  timeout_ms?: number;
};

export const request = handler("request", { keepResults: true }, async (asked: Asked) => {
  try {
    const response = await fetch(asked.url, {
      method: asked.method,
      headers: { ...asked.headers, ...(asked.json ? { "content-type": "application/json" } : {}) },
      body: asked.json ? JSON.stringify(asked.json) : asked.body,
      redirect: asked.follow ? "follow" : "manual",
      signal: asked.timeout_ms ? AbortSignal.timeout(asked.timeout_ms) : undefined,
    });
    return { status: response.status, tag: response.headers.get("X-Tag"), body: await response.text() };
  } catch (error) {
    if (error instanceof DOMException && error.name === "TimeoutError") return { fault: "timed-out" };
    if (error instanceof TypeError && "fault" in error) return { fault: error.fault };
    throw error;
  }
});

export const busy = handler("busy", async (_, job) => {
  const response = await fetch("https://shop.example/");
  throw new Retry("busy", { after: job.retryDelay(response.headers.get("retry-after")) });
});

type Statement = {
  call: "execute" | "query" | "one" | "optional" | "run";
  database: string;
  text: string;
  parameters?: unknown[];
};

export const sql = handler("sql", ({ call, database, text, parameters = [] }: Statement, job) =>
  answer(() => {
    const db = job.sql(database);
    if (call === "optional") return [db.optional(text, ...parameters)];
    if (call !== "run") return db[call](text, ...parameters);
    const { changed, lastId } = db.run(text, ...parameters);
    return { changed, last_id: lastId };
  }),
);
