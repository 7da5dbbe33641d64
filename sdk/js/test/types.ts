// Tests for the type checker. Nothing runs this file.
import { createServer } from "node:http";
import type * as api from "hourhand";
import { handler, type Job, Retry, type Schema } from "hourhand";
import type * as clientApi from "hourhand/client";
import { Client, Outbox, type SyncOutbox } from "hourhand/client";
import type * as receiverApi from "hourhand/receiver";
import { Receiver } from "hourhand/receiver";
import type * as runtimeApi from "hourhand/runtime";
import type * as testingApi from "hourhand/testing";
import { FakeClient, TestHost } from "hourhand/testing";
import * as clientSource from "../src/client/index.js";
import * as source from "../src/index.js";
import * as receiverSource from "../src/receiver/index.js";
import * as runtimeSource from "../src/runtime.js";
import * as testingSource from "../src/testing/index.js";

// The source has what the declarations promise.
source satisfies typeof api;
clientSource satisfies typeof clientApi;
receiverSource satisfies typeof receiverApi;
runtimeSource satisfies typeof runtimeApi;
testingSource satisfies typeof testingApi;

type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
declare function is<Expected>(): <Actual>(
  value: Actual,
  ...mismatch: Same<Actual, Expected> extends true ? [] : [never]
) => void;

declare const Order: Schema<{ id: string }, { id: number }>;
declare const callable: Schema<string, number> & ((json: unknown) => number | Error);
declare const job: Job;

const close = handler("close", { payload: Order, timeout: "3s" }, async (order, job) => {
  is<{ id: number }>()(order);
  is<Job>()(job);
  return { closed: order.id };
});
handler("a", (payload) => is<unknown>()(payload));
handler("a", { maxAttempts: 2 }, (payload) => is<unknown>()(payload));
handler("a", { payload: "bytes" }, (payload) => is<Uint8Array<ArrayBuffer>>()(payload));
handler("a", { payload: callable }, (payload) => is<number>()(payload));
handler("a", { payload: (json) => String(json) }, (payload) => is<string>()(payload));
handler("a", { payload: async (json) => Number(json) }, (payload) => is<number>()(payload));
const typed = handler("a", { state: true }, (payload: { to: string }) => payload.to);
const nightly = handler("a", () => {});
// @ts-expect-error: an unknown setting
handler("a", { max_attempts: 2 }, () => {});
// @ts-expect-error: not the type of the schema
handler("a", { payload: Order }, (order: { id: string }) => order);
// @ts-expect-error: bytes are not text
handler("a", { payload: "bytes" }, (text: string) => text);

job.enqueue("a");
job.enqueue(close, { id: "7" }, { delay: "5m", meta: job.meta });
job.enqueue(typed, { to: "ada" }, { meta: job.metaAll });
job.enqueue(nightly);
job.enqueue(close.kind, undefined, { afterBatch: "night" });
// @ts-expect-error: a payload is the input of the schema
job.enqueue(close, { id: 7 });
// @ts-expect-error: the payload is missing
job.enqueue(close);
// @ts-expect-error: no such priority
job.enqueue("a", 1, { priority: "urgent" });
// @ts-expect-error: the delay is an option
new Retry("busy", 5_000);

is<number | undefined>()(job.state.of(7).get<number>("orders"));
is<number>()(job.state.increment("orders"));
is<bigint>()(job.state.increment("orders", 1n));
is<string | undefined>()(job.meta.tenant);
is<{ id: number } | null>()(job.sql("shop").optional<{ id: number }>`select ${1}`);
is<unknown>()(job.sql("shop").one("select $1", 1).id);
await fetch("/", { method: "POST", body: job.payload });

const run = await new TestHost({ http: () => Response.json({}), sql: () => [{ id: 1 }] }).run(close, "any payload");
is<{ closed: number }>()(run.result);
// @ts-expect-error: no such outcome
run.outcome === "failed";
// @ts-expect-error: an answer is a Response
new TestHost({ http: () => ({ status: 200 }) });

interface Kinds {
  mail: { to: string };
  report: undefined;
}
const client = new Client<Kinds>();
await new Client({ fetch }).enqueue("any", 1, { id: "x", onConflict: "replace", signal: AbortSignal.timeout(1) });
await client.enqueue("mail", { to: "ada" });
await client.enqueue("report");
await client.enqueue(close, { id: "7" });
await client.enqueueMany([{ kind: "mail", payload: { to: "ada" }, delay: "1h" }, { kind: "report" }]);
is<number>()(await client.result<number>("x"));
is<unknown>()(await client.result("x"));
// @ts-expect-error: no such kind
client.enqueue("male", { to: "ada" });
// @ts-expect-error: not the payload of this kind
client.enqueue("mail", { to: 7 });
// @ts-expect-error: not the payload of this handler
new Client().enqueue(close, { id: 7 });
// @ts-expect-error: the payload is missing
client.enqueueMany([{ kind: "mail" }]);
// @ts-expect-error: no due time
client.reschedule("x", {});

declare const prisma: {
  $executeRaw(query: TemplateStringsArray | { sql: string }, ...values: unknown[]): Promise<number>;
};
declare const sqlite: {
  prepare(text: string): { run(...values: string[]): { changes: number } };
  exec(text: string): void;
};
is<Promise<string>>()(new Outbox<Kinds>((...query) => prisma.$executeRaw(...query)).enqueue("report"));
is<string>()(new Outbox<Kinds>(sqlite).enqueue("report"));
is<string[]>()(new Outbox((strings, ...values) => sqlite.prepare(strings.join("?")).run(...values)).enqueueMany([]));
// @ts-expect-error: not a connection
new Outbox("postgres://localhost");

const fake = new FakeClient<Kinds>({ answer: (job) => job.payload });
fake satisfies Client<Kinds>;
fake.outbox satisfies Outbox<Kinds>;
fake.syncOutbox satisfies SyncOutbox<Kinds>;

const receiver = new Receiver({ slots: 4 });
const received = receiver.handler("app.close", { payload: Order }, async (order, job) => {
  is<{ id: number }>()(order);
  is<Promise<boolean>>()(job.firstTime(async () => 1, "mysql"));
  is<boolean>()(job.firstTime({ prepare: 1, exec: 1 }));
  return order.id;
});
is<Promise<number>>()(receiver.run(received, { id: "7" }, { attempt: 2 }));
new Client().enqueue(received, { id: "7" }, { id: 7 });
// @ts-expect-error: another payload
receiver.run(received, { id: 7 });
// @ts-expect-error: only the outbox takes a kind
new Client().cancel(7, { kind: "app.close" });
createServer(receiver.listener);

type Tree = string | Tree[] | { [key: string]: Tree };
handler("order", { steps: true }, async (tree: Tree, job) => {
  is<string>()(await job.step("date", () => new Date()));
  is<null>()(await job.step("void", async () => {}));
  is<number | bigint>()(await job.step("bigint", () => 1n));
  is<{ at: string[]; note?: string }>()(await job.step("nested", (): { at: Date[]; note?: string } => ({ at: [] })));
  is<[number, null]>()(await job.step("tuple", (): [number, undefined] => [1, undefined]));
  (await job.step("recursive", () => tree)) satisfies Tree;
  is<{ at: string } | null>()(await job.waitFor<{ at: Date }>("paid", { timeout: "1h" }));
  const either = await job.waitFor(["paid", "cancelled"], { timeout: "1h" });
  if (either) is<"paid" | "cancelled">()(either.name);
  if (either) is<unknown>()(either.payload);
  const event = await job.waitFor<{ paid: Date; cancelled: true }>(["paid", "cancelled"], { timeout: "1h" });
  if (event?.name === "paid") is<string>()(event.payload);
  // @ts-expect-error: no such event
  await job.waitFor<{ paid: Date }>(["payed"], { timeout: "1h" });
  is<boolean>()(job.changed("fee"));
  const [answer] = await job.call("close", close, [{ id: "7" }], { timeout: "1h" });
  if (answer.error === undefined) is<{ closed: number }>()(answer.result);
  // @ts-expect-error: another payload
  await job.call("close", close, [{ id: 7 }], { timeout: "1h" });
  // @ts-expect-error: every wait has a timeout
  await job.waitFor("paid");
});
new TestHost({ events: { paid: (timeouts) => is<number>()(timeouts), packed: { parcels: 2 } } });
new TestHost({ events: [{ name: "price", payload: 2 }, null, { name: "cancel" }] });
job.send("report", "7", "price", 2, { eventId: 1 });
fake.outbox.send("report", 7, "price", 2, { eventId: "a" });
is<Promise<clientApi.Enqueued>>()(fake.send("report", 7, "price", 2, { eventId: "a" }));
is<Promise<clientApi.Delivery>>()(fake.send("report", 7, "paid", null, { wait: "5s" }));
is<Promise<clientApi.Enqueued>>()(fake.send("report", 7, "paid"));
