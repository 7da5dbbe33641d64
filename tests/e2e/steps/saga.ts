// The part of guest-examples/fixtures/saga that the acceptance cases use, and the mistakes that only JavaScript allows.
import { handler, type Job, Permanent, StepFailed } from "hourhand";

type Action = Partial<
  Record<"log" | "sql" | "get" | "value", string> &
    Record<"times" | "fail" | "nap_ms", number> &
    Record<"fail_for_good" | "panic", boolean>
> & { step: string; catch?: Action[]; enqueue?: { kind: string } };

const nap = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const hour = { timeout: "1h" };

async function work(action: Action, job: Job) {
  const filled = (text: string) =>
    text.replace("{id}", job.id).replace("{attempt}", `${job.attempt}`).replace("{key}", job.stepKey);
  if (action.log) job.log.info(action.log);
  if (action.sql) job.sql("shop").execute(filled(action.sql));
  if (action.get) await fetch(action.get);
  if (action.enqueue) job.enqueue(action.enqueue.kind);
  if (action.nap_ms) await nap(action.nap_ms);
  if (action.panic) Promise.reject(new Error("as it was told"));
  if (action.fail_for_good) throw new Permanent("as it was told");
  if (job.attempt <= (action.fail ?? 0)) throw new Error("as it was told");
  return action.value && filled(action.value);
}

async function takeAll(actions: Action[], job: Job): Promise<unknown[]> {
  const values = [];
  for (const action of actions.flatMap((action) => Array<Action>(action.times ?? 1).fill(action))) {
    try {
      values.push(await job.step(action.step, () => work(action, job), { catch: Boolean(action.catch) }));
    } catch (error) {
      if (!(error instanceof StepFailed)) return ["a catch has seen the error of a body"];
      values.push({ failed: error.message }, ...(await takeAll(action.catch ?? [], job)));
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
  stuck: (job) => job.step("a", () => new Promise(() => {})),
  async whole(job, get) {
    const date = await job.step("leave work", () => {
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

const errand = handler("errand", async (number: number, job) => {
  if (number % 2 === 1) await job.sleep("undeclared", 1).catch(() => {});
  return number / 2;
});
