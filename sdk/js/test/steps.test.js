import assert from "node:assert/strict";
import { test } from "node:test";
import { handler, Snooze, StepFailed } from "hourhand";
import { Client, Outbox } from "hourhand/client";
import { Receiver } from "hourhand/receiver";
import { FakeClient, TestHost } from "hourhand/testing";
import { SOURCE, savepoints } from "../src/sql.js";
import { attempt } from "./helpers.js";

const live = (work, options) => new TestHost(options).run(handler("test", { steps: true }, (_, job) => work(job)));
const hour = { timeout: "1h" };
const url = "http://127.0.0.1/";
const http = () => new Response("ok");
const raise = (error) => {
  throw error;
};

test("a whole life runs at once, from the top after each step", async () => {
  let starts = 0;
  const run = await live(
    async ({ step, sleep, waitFor, call, enqueue, send }) => {
      starts++;
      let outer = "lost";
      await step("assign", () => (outer = "kept"));
      const values = [outer, await step("json", () => [new Date(0), 2n ** 60n])];
      while ((await waitFor("paid", hour)) === null) values.push(await step("remind", () => enqueue("mail")));
      await sleep("rest", "1d");
      values.push(await waitFor("packed", hour), await step("tell", () => send("order", "7", "done")));
      return [...values, await call("labels", "label", [1, 0], hour), await call("none", "label", [], hour)];
    },
    {
      events: { paid: (timeouts) => (timeouts < 2 ? undefined : 0), packed: null },
      children: ({ payload }) => payload || raise(new Error("zero")),
    },
  );
  const [json, answers] = [
    ["1970-01-01T00:00:00.000Z", 2n ** 60n],
    [{ result: 1 }, { error: "dead: zero" }],
  ];
  assert.deepEqual(run.result, ["lost", json, "child-0", "child-1", true, null, answers, []]);
  assert.deepEqual([starts, run.steps.length], [13, 12]);
  assert.deepEqual(run.steps[7], { kind: "sleep", name: "rest", waitMs: 86_400_000 });
  assert.deepEqual(run.enqueued[2].meta, { "hourhand.to": "7", "hourhand.event": "done" });
});

test("code around a step sees neither its end nor its failure", async () => {
  const seen = [];
  const run = await live(async (job) => {
    try {
      await job.step("a", () => job.enqueue("kept"));
      await job.step("b", () => raise(new Error(job.enqueue("dropped"))));
    } catch {
      seen.push("catch");
    } finally {
      seen.push("finally");
    }
  });
  assert.deepEqual([run.outcome, seen, run.enqueued.map(({ kind }) => kind)], ["retry", [], ["kept"]]);
});

test("a step that catches throws its failure, but not a snooze", async () => {
  const failing = (error) => live((job) => job.step("a", () => job.enqueue("x") && raise(error), { catch: true }));
  const run = await failing(new Error("declined"));
  assert.ok(run.error instanceof StepFailed);
  assert.deepEqual([run.outcome, run.message, run.enqueued], ["permanent", "declined", []]);
  assert.equal((await failing(new Snooze("1m"))).outcome, "snooze");
});

test("each use of a name has its own key", async () => {
  const run = await live(async (job) => [
    await job.step("a", () => job.stepKey),
    await job.step("a", () => job.stepKey),
  ]);
  assert.notEqual(...run.result);
  assert.equal(await new TestHost().enter((job) => job.stepKey), "test");
});

test("a step finishes its requests, and needs its transactions ended", async () => {
  const run = await live((job) => job.step("a", () => void fetch(url).then(() => job.enqueue("late"))), { http });
  assert.equal(run.enqueued.length, 1);
  const open = await live((job) => job.step("a", () => savepoints.push(job.sql("shop")[SOURCE])));
  assert.match(open.message, /a transaction was open/);
});

test("a broken rule fails for good, and no body runs", async () => {
  let bodies = 0;
  const body = () => bodies++;
  const forever = (next) => async (job) => {
    for (;;) await next(job);
  };
  for (const [rule, work] of [
    [/"a" runs together with step "b"/, (job) => Promise.all([job.step("a", body), job.step("b", body)])],
    [/together with sleep/, (job) => Promise.race([job.waitFor("a", hour), job.sleep("b", 1)])],
    [
      /together/,
      (job) => Promise.all([job.call("a", "k", [], hour), Promise.resolve().then(() => job.step("b", body))]),
    ],
    [/not awaited/, (job) => ["a"].forEach(async (name) => void (await job.step(name, body)))],
    [/not awaited/, (job) => void job.sleep("a", 1)],
    [/not awaited/, (job) => job.step("a", body).order.id],
    [/inside another step/, (job) => job.step("a", () => job.step("b", body), { catch: true }).catch(body)],
    [/HTTP request outside/, () => fetch(url).catch(() => {})],
    [/SQL statement outside/, (job) => job.sql("shop").execute("select 1")],
    [/send outside/, (job) => job.send("k", "1", "e")],
    [/stepKey outside/, (job) => job.stepKey],
    [/no state/, (job) => job.step("a", () => job.state.get("k"))],
    [/own id/, (job) => job.step("a", () => job.enqueue("test", 1, { id: job.id }), { catch: true })],
    [/without @/, (job) => job.waitFor("a@b", hour)],
    [/one of each name/, forever((job) => job.waitFor("paid", hour))],
    [/got a Map/, (job) => job.step("a", () => new Map())],
    [/got bytes/, (job) => job.step("a", () => new Uint8Array(1))],
    [/got a Response/, (job) => job.step("a", () => fetch(url))],
    [/got a Response/, (job) => job.step("a", () => fetch(url), { catch: true }).catch(body)],
    [/got a Response/, (job) => job.step("a", () => Promise.all([fetch(url)]))],
    [/"pdf" in .* got bytes/, (job) => job.step("a", () => [{ id: 1n, pdf: new Uint8Array(1) }])],
    [/at most 262144/, (job) => job.step("a", () => "x".repeat(1 << 18))],
    [/at most 1048576/, forever((job) => job.step("a", () => "x".repeat(1 << 17)))],
    [/101 children/, (job) => job.call("a", "k", Array(101), hour)],
    [/option children/, (job) => job.call("a", "k", [1], hour)],
  ]) {
    const run = await live(work, { http, events: { paid: 1 } });
    assert.deepEqual([run.outcome, bodies], ["permanent", 0], String(work));
    assert.match(run.message, rule);
  }
});

test("a stored step can't run together with another either", async () => {
  let starts = 0;
  const run = await live((job) => Promise.race([job.sleep("a", 1), ...(starts++ ? [job.sleep("b", 1)] : [])]));
  assert.deepEqual([run.outcome, run.steps.length], ["permanent", 1]);
});

test("steps need their declaration and the sandbox", async () => {
  assert.match((await attempt((job) => job.sleep("a", 1).catch(() => {}))).message, /set steps to true/);
  await assert.rejects(
    new TestHost().enter((job) => job.sleep("a", 1)),
    /need TestHost.run/,
  );
  assert.throws(() => handler("a", { steps: true, state: true }, () => {}), /has no state/);
  assert.throws(() => new Receiver().handler("a", { steps: true }, () => {}), /need the sandbox/);
});

test("the client, the outbox and their fake send events", async () => {
  const sent = [];
  const fetch = async (url, { body }) => {
    sent.push(body ?? url);
    return Response.json({ id: "7@paid", due_at: "2030-01-01", state: "completed", result: '"delivered"' });
  };
  const client = new Client({ url, token: "t", fetch });
  assert.equal(await client.send("order", 7, "paid", { cents: 1 }, { queue: "q", wait: "1m" }), "delivered");
  await new Outbox(async (_, row) => sent.push(row)).send("order", 7, "paid");
  assert.equal(sent[0], '{"kind":"order","to":"7","event":"paid","queue":"q","payload":{"cents":1}}');
  assert.match(sent[1], /7%40paid\/result\?queue=q/);
  assert.equal(sent[2], '{"kind":"order","to":"7","event":"paid"}');
  await assert.rejects(client.send("order", 7, "a@b"), /without @/);
  await assert.rejects(client.send("order", 7, "paid", "x".repeat(60 << 10)), /60 KiB/);
  await assert.rejects(client.send("order", 7, "paid", 1, { delay: 1 }), /options of send/);

  const fake = new FakeClient({ answer: () => "delivered" });
  await fake.outbox.send("order", 7, "paid", 1);
  assert.equal(await fake.send("order", 7, "paid", 2, { wait: "1s" }), "repeat");
  assert.deepEqual(
    fake.jobs.map(({ id, payload }) => [id, payload]),
    [["7@paid", 1]],
  );
});
