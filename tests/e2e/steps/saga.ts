// The part of guest-examples/fixtures/saga that the acceptance cases use, and the mistakes that only JavaScript allows.
import { handler, type Job, Permanent, StepFailed } from "hourhand";

interface Action {
  step?: string;
  sleep?: string;
  wait?: string;
  or?: string[];
  call?: string;
  changed?: string;
  ms?: number;
  catch?: Action[];
  details?: boolean;
  rethrow?: boolean;
  then?: Action[];
  else?: Action[];
  /** All children have the kind of the first. */
  children?: { kind?: string; payload?: unknown }[];
  times?: number;
  if_env?: string;
  unless_env?: string;

  log?: string;
  sql?: string;
  get?: string;
  enqueue?: { kind?: string; queue?: string; id?: string; payload?: unknown };
  send?: { kind?: string; queue?: string; to: string; event: string; event_id?: string; payload?: unknown };
  inside?: Action[];
  nap_ms?: number;
  panic?: boolean;
  fail?: number;
  fail_for_good?: boolean;
  value?: unknown;
}

/** The value of an action, and the actions that follow from it. */
type Taken = { value: unknown; branch?: Action[] };

const nap = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const hour = { timeout: "1h" };

function filled(text: string, job: Job): string {
  return text
    .replaceAll("{id}", job.id)
    .replaceAll("{attempt}", `${job.attempt}`)
    .replaceAll("{key}", () => job.stepKey);
}

async function work(action: Action, job: Job): Promise<unknown> {
  if (action.log) job.log.info(filled(action.log, job));
  if (action.sql) job.sql("shop").execute(filled(action.sql, job));
  if (action.get) await fetch(action.get);
  if (action.enqueue) {
    const { kind = "errand", queue, id, payload } = action.enqueue;
    job.enqueue(kind, payload, { queue, id: id && filled(id, job) });
  }
  if (action.send) {
    const { kind = "saga", queue, to, event, event_id, payload } = action.send;
    job.send(kind, filled(to, job), event, payload, { queue, eventId: event_id && filled(event_id, job) });
  }
  if (action.inside) await takeAll(action.inside, job);

  if (action.nap_ms) await nap(action.nap_ms);
  if (action.panic) Promise.reject(new Error("as it was told"));
  if (job.attempt <= (action.fail ?? 0)) throw new Error("as it was told");
  if (action.fail_for_good) throw new Permanent("as it was told");

  return typeof action.value === "string" ? filled(action.value, job) : action.value;
}

async function takeStep(name: string, action: Action, job: Job): Promise<Taken> {
  try {
    return { value: await job.step(name, () => work(action, job), { catch: Boolean(action.catch) }) };
  } catch (error) {
    if (!(error instanceof StepFailed)) return { value: "a catch has seen the error of a body" };
    if (action.rethrow) throw error;

    const details = action.details ? { step: error.step, reason: error.reason, refused: error.refused } : {};
    return { value: { failed: error.message, ...details }, branch: action.catch };
  }
}

async function take(action: Action, job: Job): Promise<Taken> {
  const timeout = action.ms ?? "1h";

  if (action.step !== undefined) return takeStep(action.step, action, job);
  if (action.sleep !== undefined) return { value: await job.sleep(action.sleep, timeout) };

  if (action.wait !== undefined) {
    const event = action.or
      ? await job.waitFor([action.wait, ...action.or], { timeout })
      : await job.waitFor(action.wait, { timeout });
    return { value: event, branch: event === null ? action.else : action.then };
  }

  if (action.changed !== undefined) {
    const isChanged = job.changed(action.changed);
    return { value: isChanged, branch: isChanged ? action.then : action.else };
  }

  if (action.call !== undefined) {
    const children = action.children ?? [];
    const payloads = children.map((child) => child.payload);
    const answers = await job.call(action.call, children[0]?.kind ?? "errand", payloads, { timeout });

    const error = answers.find((answer) => answer.error !== undefined)?.error;
    if (action.rethrow && error !== undefined) throw new Permanent(error);
    return { value: answers };
  }

  return { value: await work(action, job) };
}

async function takeAll(actions: Action[], job: Job): Promise<unknown[]> {
  const values = [];
  for (const action of actions) {
    if (action.if_env && process.env[action.if_env] === undefined) continue;
    if (action.unless_env && process.env[action.unless_env] !== undefined) continue;

    for (let turn = 0; turn < (action.times ?? 1); turn++) {
      const { value, branch = [] } = await take(action, job);
      values.push(value, ...(await takeAll(branch, job)));
    }
  }
  return values;
}

/** By the job's id. */
const CASES: Record<string, (job: Job, get: () => Promise<number>) => unknown> = {
  outside: (_, get) => get().catch(() => {}),
  nested: (job, get) => job.step("a", () => job.step("b", get), { catch: true }).catch(() => {}),
  all: (job, get) => Promise.all([job.step("a", get), job.step("b", () => 1)]),
  race: (job) => Promise.race([job.waitFor("a", hour), job.sleep("b", 1)]),
  timer: (job) => Promise.race([job.waitFor("a", hour), nap(1)]),
  for_each: (job, get) => ["a"].forEach(async (name) => void (await job.step(name, get))),
  forgotten: (job, get) => void job.step("a", get),
  used: (job, get) => Object(job.step("a", get)).order.id,
  response: (job) => job.step("a", () => new Response()),
  blob: (job) => job.step("a", () => [new Blob(["a"])]),
  error: (job) => job.step("a", () => ({ error: new Error("declined") })),
  hidden: (job) => {
    class Money {
      currency = "EUR";
      #cents = 990;
      get cents() {
        return this.#cents;
      }
    }
    return job.step("a", () => new Money());
  },
  random: () => [crypto.randomUUID(), crypto.randomUUID()],
  stuck: (job) => job.step("a", () => new Promise(() => {})),
  async whole(job, get) {
    const date = await job.step("leave work", () => {
      job.log.warn("left behind");
      nap(1)
        .then(get)
        .then(() => job.send("saga", job.id, "early", 2n ** 60n));
      return new Date(0);
    });
    const paid = await job.waitFor("paid", hour);
    await job.sleep("rest", 1);
    const events = [await job.waitFor("early", hour), await job.waitFor("never", { timeout: 1 })];
    return [
      date,
      paid,
      events,
      await job.call("halves", errand, [4, 1], hour),
      await job.call("none", errand, [], hour),
    ];
  },
};

handler("saga", { steps: true }, (payload: Action[] | string, job) =>
  Array.isArray(payload) ? takeAll(payload, job) : CASES[job.id](job, async () => (await fetch(payload)).status),
);

const errand = handler("errand", async (payload: Action[] | number, job) => {
  if (Array.isArray(payload)) return (await takeAll(payload, job)).at(-1);

  if (payload % 2 === 1) await job.sleep("undeclared", 1).catch(() => {});
  return payload / 2;
});
