import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { connect } from "node:net";
import { text } from "node:stream/consumers";
import { describe, test } from "node:test";
import { inspect } from "node:util";
import { Client, JobFailed, RequestError, ResultTimeout } from "hourhand/client";
import { assertRefuses, assertSent, call, cases, native } from "./cases.js";

const created = (id) => ({ id, result: "created", state: "ready", due_at: "2030-12-01T09:00:00.000Z" });
const clientWith = (fetch) => new Client({ url: "http://127.0.0.1", token: "secret", fetch });

/** Starts a server that gives `answers` in turn, and returns its URL. */
async function serve(t, answers, seen) {
  const server = createServer(async (request, response) => {
    const answer = answers[seen.length] ?? answers.at(-1);
    seen.push({ method: request.method, url: request.url, headers: request.headers, body: await text(request) });
    if (answer === "close") response.destroy();
    else if (answer === "cut") response.writeHead(200, { "content-length": 99 }).write("{", () => response.destroy());
    else if (answer !== "hang") {
      response.writeHead(answer.status, answer.headers).end(answer.text ?? JSON.stringify(answer.json));
    }
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  if (answers[0] !== "refuse") return `http://127.0.0.1:${server.address().port}/prefix/`;
  // The port of a connected socket refuses connections, and no other test can take it.
  const socket = connect({ host: "127.0.0.1", port: server.address().port, localAddress: "127.0.0.1" });
  await once(socket, "connect");
  return `http://127.0.0.1:${socket.on("error", () => {}).localPort}`;
}

function assertHas(actual, expected) {
  if (expected?.constructor !== Object && !Array.isArray(expected)) return assert.deepEqual(actual ?? null, expected);
  if (Array.isArray(expected)) assert.equal(actual.length, expected.length);
  for (const key of Object.keys(expected)) assertHas(actual[key], expected[key]);
}

describe("calls", { concurrency: 8 }, () => {
  for (const {
    name,
    call: method,
    args,
    answers,
    tries,
    request,
    returns,
    error,
    timeout_ms,
    last_target,
  } of cases.calls) {
    test(name, async (t) => {
      const seen = [];
      const client = new Client({ url: await serve(t, answers, seen), token: "secret\n", timeout: timeout_ms });
      const called = call(client, method, args);
      if (error) {
        const { type, message = "", ...keys } = native(error);
        const thrown = await called.then(assert.fail, (thrown) => thrown);
        assert.equal(thrown.constructor, { request: RequestError, failed: JobFailed, timeout: ResultTimeout }[type]);
        assertHas(thrown, keys);
        assert.ok(
          thrown.message.includes(message) && thrown.message.startsWith(`job ${keys.id ?? "x"}`),
          thrown.message,
        );
        assert.doesNotMatch(inspect(thrown, { depth: 9 }), /secret/);
      } else assertHas(await called, native(returns));
      if (tries !== undefined) assert.equal(seen.length, tries);
      if (last_target) assert.equal(seen.at(-1).url.replace(/&wait=\d+ms$/, ""), last_target);
      if (method.startsWith("enqueue")) {
        for (const [index, { headers }] of seen.entries()) assert.equal("hourhand-age" in headers, index > 0);
      }
      for (const { method, url, headers, body } of seen) {
        assert.deepEqual([headers.authorization, body], ["Bearer secret", seen[0].body]);
        assert.equal(headers["content-type"], body ? "application/json" : undefined);
        if (request) assert.deepEqual([method, url.replace(/[?&]wait=\d+ms$/, "")], [request.method, request.target]);
        if (request?.json) assertSent(body, request.json);
      }
    });
  }
});

test("jobs are sent as JSON", async () => {
  for (const { job, sends = job } of cases.jobs) {
    let sent;
    const fetch = async (_, { body }) => {
      sent = body;
      return Response.json(created("x"));
    };
    await call(clientWith(fetch), "enqueue", job);
    assertSent(sent, sends);
  }
});

test("wrong arguments send nothing", async (t) => {
  const fetch = t.mock.fn(async () => Response.json({}, { status: 400 }));
  await assertRefuses(clientWith(fetch));
  await assert.rejects(clientWith(fetch).cancel("x", { signal: 5 }), /an AbortSignal/);
  assert.equal(fetch.mock.callCount(), 0);
});

test("many jobs are split by number and by size, and an error names all", async () => {
  const sizes = [];
  const client = clientWith(async (_, { body }) => {
    const items = JSON.parse(body).map((job) => created(job.id));
    sizes.push(items.length);
    return items[0].id === "bad" ? Response.json({}, { status: 403 }) : Response.json({ items });
  });
  const job = (kib, id) => ({ kind: "a", id, payload: new Uint8Array(kib << 10) });
  const jobs = [job(300), job(128), job(128), job(1), ...Array(250).fill(job(0))];
  assert.equal(new Set((await client.enqueueMany(jobs)).map(({ id }) => id)).size, 254);
  assert.deepEqual(sizes, [1, 2, 250, 1]);
  await assert.rejects(client.enqueueMany([job(200, "x"), job(200, "bad")]), { ids: ["x", "bad"], maybeDone: true });
});

test("errors before the request is sent leave no doubt", async () => {
  const error = (keys) => Object.assign(new Error("no"), keys);
  const unreachable = new AggregateError([error({ code: "ENETUNREACH", syscall: "connect" })]);
  const causes = [unreachable, error({ code: "ENOTFOUND" }), error({ code: "DEPTH_ZERO_SELF_SIGNED_CERT" }), "never"];
  const client = clientWith(() => Promise.reject(new TypeError("fetch failed", { cause: causes.shift() })));
  await assert.rejects(client.enqueue("a", 1, { id: "x", onConflict: "replace" }), { maybeDone: false });
  assert.deepEqual(causes, ["never"]);
});

test("a signal ends a call before, during and between its tries", async () => {
  const before = { signal: AbortSignal.abort("stop") };
  await assert.rejects(clientWith(assert.fail).cancel("x", before), { ids: ["x"], maybeDone: false, cause: "stop" });
  const hang = (signal) => once(signal, "abort").then(() => signal.throwIfAborted());
  const later = (status) => async () => Response.json({ state: "ready" }, { status, headers: { "retry-after": "9" } });
  for (const [name, answer, maybeDone] of [
    ["cancel", hang, true],
    ["cancel", later(429), false],
    ["result", later(202), false],
  ]) {
    const controller = new AbortController();
    const client = clientWith((_, { signal }) => {
      setImmediate(() => controller.abort("stop"));
      return answer(signal);
    });
    await assert.rejects(client[name]("x", { signal: controller.signal }), { maybeDone, cause: "stop" });
    assert.equal(getEventListeners(controller.signal, "abort").length, 0);
  }
});

test("the settings come from the environment, and errors don't show them", async () => {
  Object.assign(process.env, { HOURHAND_URL: "http://127.0.0.1:8/p//", HOURHAND_TOKEN: "t" });
  const fetch = async (url, { headers }) => Response.json(created(`${url} ${headers.authorization}`));
  assert.equal((await new Client({ fetch }).enqueue("a")).id, "http://127.0.0.1:8/p/v1/jobs Bearer t");
  const urls = ["http://me:secret@localhost", "localhost:7676", "http://localhost/?secret", "http://localhost:secret"];
  for (const options of ["secret", { token: "secret\nmore" }, { token: "" }, ...urls.map((url) => ({ url }))]) {
    assert.throws(
      () => new Client(options),
      (error) => error instanceof TypeError && !inspect(error).includes("secret"),
    );
  }
});

test("CommonJS can require the client", () => {
  assert.equal(createRequire(import.meta.url)("hourhand/client").Client, Client);
});
