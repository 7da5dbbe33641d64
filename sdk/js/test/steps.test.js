import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { handler, Permanent, Snooze, StepFailed } from "hourhand";
import { Client, Outbox } from "hourhand/client";
import { Receiver } from "hourhand/receiver";
import { FakeClient, TestHost } from "hourhand/testing";
import { SOURCE, savepoints } from "../src/sql.js";
import { attempt } from "./helpers.js";

const live = (work, options) => new TestHost(options).run(handler("test", { steps: true }, (_, job) => work(job)));
const hour = { timeout: "1h" };
const url = "http://127.0.0.1/";
const http = () => new Response("ok");
const handOver = (job) => job.enqueue("test", "next", { id: job.id });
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

test("only a permanent failure of a step's only attempt is a refusal", async () => {
  for (const [thrown, attempt, expected] of [
    [new Permanent("declined"), 1, ["charge", "permanent", true]],
    [new Permanent("declined"), 2, ["charge", "permanent", false]],
    [new Error("no response"), 1, ["charge", "error", false]],
  ]) {
    const { error } = await live((job) => job.step("charge", () => raise(thrown), { catch: true }), { attempt });
    assert.deepEqual([error.step, error.reason, error.refused], expected);
  }

  const constructed = new StepFailed("declined", { cause: 1 });
  assert.deepEqual([constructed.cause, constructed.reason, constructed.refused], [1, "error", false]);
});

test("a marker is true, is no step, and needs a handler with steps", async () => {
  const run = await live(({ changed }) => changed("fee"));
  assert.deepEqual([run.result, run.steps], [true, []]);

  const plain = await attempt((job) => job.changed("fee"));
  assert.match(plain.message, /set steps to true/);
});

test("each wait takes the oldest unread event of its names", async () => {
  const events = [{ name: "c" }, { name: "b", payload: 1 }, { name: "a", payload: 2 }, null, { name: "a", payload: 0 }];
  const work = async (job) => {
    const received = [];
    for (const names of [["a", "b"], "a", ["a", "b"], "a", ["a", "c"], "c"]) {
      received.push(await job.waitFor(names, hour));
    }
    return received;
  };

  const run = await live(work, { events });
  assert.deepEqual(run.result, [{ name: "b", payload: 1 }, 2, null, 0, { name: "c", payload: true }, null]);
  assert.deepEqual(run.steps[0], { kind: "wait", name: "a", waitMs: 3_600_000, event: "b", value: 1 });

  const again = await live(work, { events });
  assert.deepEqual(again.result, run.result);
  await assert.rejects(live(work, { events: [{ paid: 1 }] }), /an event of TestHost/);
});

test("an event that is given by name is read once", async () => {
  for (const paid of [7, () => 7]) {
    const work = async (job) => [await job.waitFor("paid", hour), await job.waitFor("paid", hour)];
    const run = await live(work, { events: { paid } });
    assert.deepEqual(run.result, [7, null]);
  }
});

test("a run hands over only if it completes", async () => {
  const run = await live(handOver);
  assert.deepEqual(
    run.enqueued.map(({ id, payload }) => [id, payload]),
    [["test", "next"]],
  );

  const failed = await live((job) => handOver(job) && raise(new Error("after the enqueue")));
  assert.deepEqual([failed.outcome, failed.enqueued], ["retry", []]);
});

test("a step refuses an instance whose fields would be lost", async () => {
  class Money {
    currency = "EUR";
    #cents = 990;
    get cents() {
      return this.#cents;
    }
  }
  class Order {
    id = 7;
  }

  const whole = [{}, [], Object.create(null), new Date(0), new URL(url), new Order()];
  assert.equal((await live((job) => job.step("a", () => whole))).outcome, "completed");

  for (const lossy of [new Money(), new Error("no")]) {
    const run = await live((job) => job.step("a", () => ({ net: lossy })));
    assert.equal(run.outcome, "permanent");
    assert.match(run.message, /"net" in the value of a step: expected JSON, got an instance of (Money|Error)/);
  }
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
    [/without @/, (job) => job.waitFor(["a", "a@b"], hour)],
    [/expected 1 to 20/, (job) => job.waitFor([], hour)],
    [/expected 1 to 20/, (job) => job.waitFor([..."abcdefghijklmnopqrstu"], hour)],
    [/invalid name/, (job) => job.changed("")],
    [/inside another step/, (job) => job.step("a", () => assert.throws(() => job.changed("b")), { catch: true })],
    [/has handed over/, (job) => handOver(job) && job.step("a", body)],
    [/send outside/, (job) => handOver(job) && handOver(job)],
    [/send outside/, (job) => job.enqueue("test", 1, { id: job.id, queue: "other" })],
    [/got a Blob/, (job) => job.step("a", () => new Blob(["a"]))],
    [/"query" in .* got a URLSearchParams/, (job) => job.step("a", () => ({ query: new URLSearchParams("a=1") }))],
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

test("a handler, the client and the outbox send an event's id", async () => {
  const run = await attempt((job) => job.send("order", "7", "price", 1, { eventId: 0 }));
  assert.equal(run.enqueued[0].meta["hourhand.event_id"], "0");

  const sent = [];
  const fetch = async (_, { body }) => {
    sent.push(body);
    return Response.json({ id: "7@price@0", due_at: "2030-01-01" });
  };
  await new Client({ url, token: "t", fetch }).send("order", 7, "price", 1, { eventId: 0 });
  await new Outbox(async (_, row) => sent.push(row)).send("order", 7, "price", 1, { eventId: "0" });

  const expected = '{"kind":"order","to":"7","event":"price","event_id":"0","payload":1}';
  assert.deepEqual(sent, [expected, expected]);
});

test("an invalid event id is rejected", async () => {
  const fake = new FakeClient();
  for (const eventId of ["", " a", "x".repeat(101), 1.5, null]) {
    await assert.rejects(fake.send("order", 7, "price", 1, { eventId }), /(event_id|eventId): expected/);
  }
  await assert.rejects(fake.enqueue("order", 1, { meta: { "hourhand.event_id": "a" } }), /beside it/);
});

test("the fake client keeps one job for each event id", async () => {
  const fake = new FakeClient();
  const longId = "x".repeat(200);
  for (const eventId of ["a", "b", "a"]) await fake.send("order", 7, "price", 1, { eventId });
  await fake.send("order", longId, "price", 1, { eventId: "a" });

  const hash = createHash("sha256").update(`${longId}@price@a`).digest("hex");
  assert.deepEqual(
    fake.jobs.map(({ id }) => id),
    ["7@price@a", "7@price@b", `${hash}@price`],
  );
});
