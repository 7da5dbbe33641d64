import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { DatabaseSync } from "node:sqlite";
import { buffer, json, text } from "node:stream/consumers";
import { test } from "node:test";
import { format } from "node:util";
import { Outbox } from "hourhand/client";
import { Permanent, Receiver, Retry, Snooze } from "hourhand/receiver";

const KEY = "a key that both sides know";
const secret = `whsec_${btoa(KEY)}`;
delete process.env.HOURHAND_WEBHOOK_SECRET;

/** A request as a runner sends it. `job` has keys of the body, or is its text. */
function post(job = {}, { id = crypto.randomUUID(), key = KEY, ageS = 0, leftMs, url = "http://127.0.0.1/" } = {}) {
  const body = typeof job === "string" ? job : JSON.stringify({ kind: "a", id: "x", payload: null, ...job });
  const timestamp = Math.floor(Date.now() / 1000) - ageS;
  const signature = createHmac("sha256", key).update(`${id}.${timestamp}.${body}`).digest("base64");
  const headers = { "webhook-id": id, "webhook-timestamp": timestamp, "webhook-signature": `v1,é v1,${signature}` };
  if (leftMs) headers["hourhand-deadline"] = Date.now() + leftMs;
  return new Request(url, { method: "POST", headers, body });
}

async function shown(pending) {
  const response = await pending;
  const headers = ["hourhand-outcome", "retry-after"].map((name) => response.headers.get(name));
  return [response.status, ...headers, await response.text()].filter(Boolean).join(" ");
}

function receiverOf(run, options) {
  const receiver = new Receiver({ secret, ...options });
  receiver.handler("a", run);
  return { receiver, send: (...request) => shown(receiver.fetch(post(...request))) };
}

const health = (receiver) => shown(receiver.fetch(new Request("http://127.0.0.1/")));

/** Nothing in `Receiver.fetch` waits for I/O, so a request has arrived after one turn of the event loop. */
const turn = () => new Promise((resolve) => setImmediate(resolve));

test("what a function returns or throws decides the answer", async (t) => {
  const logged = t.mock.method(console, "error", () => {});
  const warned = t.mock.method(console, "warn", () => {});
  const throws = (error) => () => Promise.reject(error);
  const circular = { message: "no route" };
  circular.request = circular;
  for (const [run, expected] of [
    [() => {}, /^200 completed$/],
    [() => ({ n: 1 }), /^200 completed {"n":1}$/],
    [() => Symbol(), /^200 completed$/],
    [() => new Set([1]), /^200 completed$/],
    [throws(circular), /^500 retry no route$/],
    [function* () {}, /^422 permanent .*has not run/],
    [async function* () {}, /^422 permanent .*has not run/],
    [throws(new Retry("later")), /^500 retry later$/],
    [throws(new Retry("later", { after: 1500 })), /^500 retry 2 later$/],
    [throws(new Permanent("never")), /^422 permanent never$/],
    [throws(new Snooze("1m")), /^503 snooze 60 /],
    [throws(new RangeError("bug")), /^500 retry RangeError: bug$/],
    [throws(undefined), /^500 retry undefined$/],
  ]) {
    assert.match(await receiverOf(run).send(), expected);
  }
  assert.deepEqual([logged.mock.callCount(), warned.mock.callCount()], [3, 2]);
});

test("a function gets its job, with long integers and bytes", async () => {
  const { send, receiver } = receiverOf((payload, job) => payload ?? [job.webhookId, job.isLastAttempt, job.meta]);
  assert.equal(await send('{"kind":"a","payload":9007199254740993}'), "200 completed 9007199254740993");
  assert.equal((await send({ payload_base64: btoa("x".repeat(1 << 20)) })).length, 14 + (1 << 20));
  assert.equal(await send({ attempt: 2, max_attempts: 2, meta: {} }, { id: "m" }), '200 completed ["m",true,{}]');
  receiver.handler("b", { payload: BigInt }, assert.fail);
  assert.match(await send({ kind: "b" }), /^422 permanent invalid payload/);
});

test("a request that is not signed, timely and small runs nothing", async () => {
  const { send, receiver } = receiverOf(assert.fail, { secret: `whsec_${btoa("the key of last year")} ${secret}\n` });
  assert.match(await send({}, { key: "another" }), /^401 unavailable .*same secret/);
  for (const ageS of [3600, -3600, NaN]) assert.match(await send({}, { ageS }), /^401 unavailable .*clocks/);
  assert.match(await send({}, { leftMs: -1 }), /^408 unavailable .*clocks/);
  assert.match(await send({ kind: "toString" }), /^404 retry .*toString: the receiver has a$/);
  for (const body of ["", "null", "{"]) assert.match(await send(body), /^400 retry/);
  assert.match(
    await shown(receiver.fetch(new Request("http://127.0.0.1/", { method: "POST" }))),
    /^401 unavailable .*got none/,
  );
  const withBody = (body) => shown(receiver.fetch(new Request(post(), { body, duplex: "half" })));
  assert.match(await withBody('{"kind":"a"}'), /^401 unavailable/);
  assert.match(await withBody(new ReadableStream({ pull: (body) => body.enqueue(new Uint8Array(1e5)) })), /^413/);
  assert.match(await withBody(new ReadableStream({ pull: (body) => body.error(new Error("cut")) })), /retry cut/);
});

test("a run keeps its slot and id beyond its deadline, and repeats get its answer", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const logged = t.mock.method(console, "error", () => {});
  const runs = [];
  const { send, receiver } = receiverOf((_, job) => new Promise((end) => runs.push({ job, end })), { slots: 1 });
  const [first, impatient, patient] = [1, 1, 3].map((hours) => send({}, { id: "m", leftMs: hours * 3_600_000 }));
  await turn();
  assert.ok(!runs[0].job.signal.aborted && runs[0].job.deadline > new Date());
  assert.match(await send(), /^503 busy/);
  assert.equal(await health(receiver), "200 unavailable ok");
  t.mock.timers.tick(3_600_000);
  assert.match(format(...logged.mock.calls.at(-1).arguments), /kind a has passed its deadline.*\n.* at receiverOf /);
  assert.match(await health(receiver), /^503 unavailable functions hang/);
  assert.equal(runs[0].job.signal.reason.name, "TimeoutError");
  assert.match(await impatient, /^500 retry .*still running/);
  assert.match(await send(), /^503 unavailable restart the receiver: .* slots: a$/);
  const closed = receiver.close().then(() => "closed");
  assert.match(await send(), /^503 unavailable .*shutting down/);
  assert.equal(await Promise.race([closed, turn()]), undefined);
  runs[0].end(7);
  t.mock.timers.reset();
  await closed;
  for (const answer of [first, patient, send({}, { id: "m" })]) assert.equal(await answer, "200 completed 7");
  assert.equal(runs.length, 1);
});

test("at the hard limit, the attempt fails and the function keeps its slot", async (t) => {
  t.mock.method(console, "error", () => {});
  const { send, receiver } = receiverOf(() => new Promise(() => {}), { hardLimit: "1ms" });
  assert.equal(await send(), "500 retry the function has passed the hard limit of 0.001 s");
  assert.match(await health(receiver), /^503 unavailable functions hang/);
  await receiver.close();
  assert.throws(() => new Receiver({ secret, hardLimit: "0s" }).fetch, /hardLimit: expected 1ms to 24d/);
});

test("close waits until the server has read the last answer", async () => {
  const events = [];
  let end;
  const { receiver } = receiverOf(() => new Promise((resolve) => (end = resolve)));
  const pending = receiver.fetch(post());
  await turn();
  const closed = receiver.close().then(() => events.push("closed"));
  end(7);

  const response = await pending;
  await new Promise((resolve) => setTimeout(resolve, 100));
  events.push(await response.text());
  await closed;
  assert.deepEqual(events, ["7", "closed"]);
});

test("broken JSON is a dead letter, and other bytes arrive", async () => {
  const { send, receiver } = receiverOf((payload) => payload.length);
  const encoded = (text) => ({ payload_base64: Buffer.from(text).toString("base64") });
  for (const text of ["{id: 7}", '\ufeff{"id": 7}', ' ["a",', "\ufeff[1]"]) {
    assert.match(await send(encoded(text)), /^422 permanent the payload begins like JSON/);
  }
  for (const bytes of ["plain", "[INFO] started", "{}\n{}\n", [0x7b, 0xff]]) {
    assert.equal(await send(encoded(bytes)), `200 completed ${bytes.length}`);
  }
  receiver.handler("b", { payload: (bytes) => bytes }, (bytes) => bytes.length);
  assert.equal(await send({ kind: "b", ...encoded("{id: 7}") }), "200 completed 7");
});

test("a failed job runs again, and the memory of completed jobs is bounded", async () => {
  let runs = 0;
  const { send } = receiverOf((bytes) => {
    if (++runs === 1) throw new Retry("not yet");
    return new Uint8Array(bytes);
  });
  for (const id of ["m", "m", "m"]) await send({}, { id });
  assert.equal(runs, 2);
  for (const id of ["n", "o", "o", "n"]) await send({ payload: 5 << 20 }, { id });
  assert.equal(runs, 5);
});

test("the listener takes a raw body, and names a parser that has consumed it", async (t) => {
  const { listener } = receiverOf(() => 7).receiver;
  const server = createServer(async (request, response) => {
    request.body = await { "/json": json, "/raw": buffer }[request.url]?.(request);
    listener(request, response);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const send = (path) => shown(fetch(post({}, { url: `http://127.0.0.1:${server.address().port}${path}` })));
  for (const path of ["/", "/raw"]) assert.equal(await send(path), "200 completed 7");
  assert.match(await send("/json"), /^503 unavailable .*before express.json/);
});

test("the listener takes the wrappers of Fastify, and the raw body of NestJS", async (t) => {
  const { listener } = receiverOf(() => 7).receiver;
  const hijack = t.mock.fn();
  const server = createServer(async (request, response) => {
    if (request.url === "/fastify") return listener({ raw: request }, { raw: response, hijack });
    return listener(Object.assign(request, { rawBody: await buffer(request), body: {} }), response);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());

  for (const path of ["/fastify", "/nest"]) {
    const url = `http://127.0.0.1:${server.address().port}${path}`;
    assert.equal(await shown(fetch(post({}, { url }))), "200 completed 7");
  }
  assert.equal(hijack.mock.callCount(), 1);
});

test("a test runs a function without a secret, and mistakes are errors at the start", async () => {
  const receiver = new Receiver();
  const a = receiver.handler("a", (payload, job) => [typeof payload, job.isLastAttempt]);
  assert.deepEqual(await receiver.run(a, new Date(), { attempt: 5 }), ["string", true]);
  await assert.rejects(receiver.run("b"), /no function for the kind b/);
  await assert.rejects(receiver.run("a", 1, { atempt: 1 }), /atempt/);
  assert.throws(() => receiver.listener, /got none: set HOURHAND_WEBHOOK_SECRET/);
  assert.throws(() => new Receiver({ secret: "whsec_hush" }).fetch, /^(?!.*hush).*at least 16 bytes/);
  assert.throws(() => new Receiver({ slots: 0 }), /slots/);
  assert.throws(() => receiver.handler("a", () => {}), /got a second/);
  assert.throws(() => receiver.handler("b", { timeout: "1s" }, () => {}), /manifest/);
});

test("a function gets the jobs of its alias, and is enqueued under that name", async () => {
  const { receiver } = receiverOf(() => {});
  assert.throws(() => receiver.handler("b", { alias: "a" }, () => {}), /kind a: .*got a second/);
  const renamed = receiver.handler("new", { alias: "old" }, () => 7);
  assert.deepEqual([await receiver.run("new"), await receiver.run("old")], [7, 7]);

  const written = [];
  await new Outbox(async (_, job) => written.push(JSON.parse(job))).enqueue(renamed);
  assert.equal(written[0].kind, "old");
});

test("firstTime reads each library's result, and rejects one without a count", async () => {
  const firstTime = (...args) => receiverOf((_, job) => job.firstTime(...args)).receiver.run("a");
  for (const n of [0, 1]) {
    const rows = Array(n).fill({ id: "m" });
    const mysql = [[{ affectedRows: n }, undefined], { affectedRows: n }, { numAffectedRows: BigInt(n), rows: [] }];
    for (const ran of [n, rows, { rows }, { changes: n }]) assert.equal(await firstTime(() => ran), n === 1);
    for (const ran of [n, ...mysql]) assert.equal(await firstTime(async () => ran, "mysql"), n === 1);
  }
  for (const ran of [null, {}, [], 7])
    await assert.rejects(
      firstTime(() => ran, "mysql"),
      /number of inserted rows/,
    );
  await assert.rejects(firstTime({ totalCount: 0 }), /firstTime: .*got a pool/);
  for (const key of ["inTransaction", "isTransaction"])
    await assert.rejects(firstTime({ prepare: assert.fail, exec: assert.fail, [key]: false }), /open transaction/);
});

test("firstTime fails the job if it finds the row of its own attempt", async () => {
  using database = new DatabaseSync(":memory:");
  using otherDatabase = new DatabaseSync(":memory:");
  for (const db of [database, otherDatabase]) db.exec("create table hourhand_received (id primary key, received_ms)");

  const { receiver, send } = receiverOf((endings, job) =>
    endings.map((ending) => {
      const db = ending === "commit elsewhere" ? otherDatabase : database;
      db.exec("begin");
      try {
        return job.firstTime(db);
      } finally {
        db.exec(ending === "rollback" ? "rollback" : "commit");
      }
    }),
  );

  assert.match(await send({ payload: ["commit", "commit"] }), /^422 permanent .*expected one call in a job/);
  await assert.rejects(receiver.run("a", ["commit", "commit"]), Permanent);

  const repeated = { webhookId: "repeated" };
  assert.deepEqual(await receiver.run("a", ["rollback", "commit"], repeated), [true, true]);
  assert.deepEqual(await receiver.run("a", ["rollback", "commit"], repeated), [false, false]);
  assert.deepEqual(await receiver.run("a", ["commit", "commit elsewhere"]), [true, true]);
});

test("the command finds a receiver from another copy of the package", async (t) => {
  const directory = mkdtempSync(`${tmpdir()}/hourhand-`);
  t.after(() => rmSync(directory, { recursive: true }));
  const copy = new URL("../src/receiver/receiver.js?copy", import.meta.url);
  writeFileSync(`${directory}/jobs.mjs`, `import { Receiver } from "${copy}"; export default new Receiver();`);
  const { stderr } = command(t, `${directory}/jobs.mjs`, { HOURHAND_WEBHOOK_SECRET: secret });
  assert.match(String(await once(stderr, "data")), /^receiving jobs/);
});

function command(t, file, env) {
  const args = ["src/receiver/cli.js", file, "--listen", "127.0.0.1:0"];
  const child = spawn(process.execPath, args, { cwd: new URL("..", import.meta.url), env });
  t.after(() => child.kill("SIGKILL"));
  return child;
}

for (const rejects of [false, true])
  test(`the command finishes its jobs at ${rejects ? "an unhandled rejection" : "SIGTERM"}`, async (t) => {
    const child = command(t, "test/jobs.cjs", { HOURHAND_WEBHOOK_SECRET: secret, NODE_NO_WARNINGS: "1" });
    const ended = Promise.all([once(child, "exit"), text(child.stdout)]);
    const lines = createInterface(child.stderr)[Symbol.asyncIterator]();
    const answer = shown(fetch(post({ payload: rejects }, { url: (await lines.next()).value.split(" ").at(-1) })));
    assert.equal((await lines.next()).value, "started");
    if (rejects) assert.match((await lines.next()).value, /unhandled error.*forgotten/);
    else child.kill("SIGTERM");
    while (!(await lines.next()).value.includes("stops after its running jobs"));
    child.stdin.end("done");
    assert.equal(await answer, '200 completed "done"');
    assert.deepEqual(await ended, [[rejects ? 1 : 7, null], "own listener\n"]);
  });

for (const [body, logged] of [
  ["new Promise(() => {})", /has passed the hard limit of 0.1 s, in the function defined\n.*jobs.mjs/],
  ["{ while (true); }", /blocked it for longer than the hard limit\n.*at hangs /s],
])
  test(`the command exits at the hard limit of the function () => ${body}`, async (t) => {
    const directory = mkdtempSync(`${tmpdir()}/hourhand-`);
    t.after(() => rmSync(directory, { recursive: true }));
    const source = `import { Receiver } from "${new URL("../src/receiver/index.js", import.meta.url)}";
      export const jobs = new Receiver();
      const hangs = () => ${body};
      jobs.handler("a", hangs);`;
    writeFileSync(`${directory}/jobs.mjs`, source);

    const env = { HOURHAND_WEBHOOK_SECRET: secret, HOURHAND_HARD_LIMIT: "100ms" };
    const child = command(t, `${directory}/jobs.mjs`, env);
    const url = String(await once(child.stderr, "data")).match(/http:\S+/)[0];
    fetch(post({}, { url })).catch(() => {});
    const [log, [code]] = await Promise.all([text(child.stderr), once(child, "exit")]);
    assert.match(log, logged);
    assert.equal(code, 1);
  });

test("the command doesn't start without a receiver or a secret", async (t) => {
  assert.match(await text(command(t, "src/index.js", {}).stderr), /error: .*exports one Receiver, got 0/);
  assert.match(await text(command(t, "test/jobs.cjs", {}).stderr), /error: .*set HOURHAND_WEBHOOK_SECRET/);
});
