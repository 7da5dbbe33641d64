import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, get } from "node:http";
import { test } from "node:test";

// As a client library does that is imported first.
const early = fetch;
const { attempt } = await import("./helpers.js");

/** A server of this test: whatever gets past the fake arrives here. */
const server = createServer((_, response) => response.setHeader("connection", "close").end("real"));
await once(server.listen(0, "127.0.0.1").unref(), "listening");
const shop = `http://127.0.0.1:${server.address().port}`;

test("runs that overlap get their own answers, by either fetch", async () => {
  let release;
  const allArrived = new Promise((resolve) => (release = resolve));
  let arrived = 0;
  const order = async (send, id) => {
    const http = async (request) => {
      if (++arrived === 4) release();
      await allArrived;
      return Response.json({ id, sent: await request.text() }, { status: 201, headers: { tag: id } });
    };
    const work = async (job) => {
      const response = await send(`${shop}/${id}?a`, { method: "POST", body: id, headers: { key: id } });
      job.state.set("id", id);
      return [response.status, response.url, response.headers.get("tag"), await response.json()];
    };
    const { result, state, requests } = await attempt(work, { http });
    assert.deepEqual([result, state], [[201, `${shop}/${id}?a`, id, { id, sent: id }], { id }]);
    assert.deepEqual([requests.length, requests[0].headers.get("key"), await requests[0].text()], [1, id, id]);
  };
  await Promise.all([order(fetch, "a"), order(fetch, "b"), order(early, "c"), order(early, "d")]);
});

test("only the test reaches a real server", async () => {
  const text = async (send) => (await send(shop)).text();
  assert.equal((await attempt(() => text(fetch))).error.fault, "denied");
  assert.match((await attempt(() => text(early))).message, /set the option http of TestHost/);
  assert.match((await attempt(() => get(shop))).message, /a handler has no sockets/);
  assert.equal((await attempt(() => text(fetch), { http: fetch })).result, "real");
  assert.deepEqual([await text(fetch), await text(early)], ["real", "real"]);
});

test("redirects follow the standard", async () => {
  const bank = shop.replace("127.0.0.1", "localhost");
  const moves = { "/a/b": [307, "../c"], "/c": [303, `${bank}/d`], "/loop": [302, "/loop"] };
  moves["/utf8"] = [302, Buffer.from("/ü€?ü").toString("latin1")];
  const http = ({ url }) => {
    const [status, location] = moves[new URL(url).pathname] ?? [200, ""];
    return new Response(null, { status, headers: { location } });
  };
  const post = (path, redirect) =>
    attempt(
      async () => {
        const init = { method: "POST", body: "tea", headers: { authorization: "me" }, redirect };
        const { status, url, redirected } = await fetch(shop + path, init);
        return [status, url, redirected];
      },
      { http },
    );
  const run = await post("/a/b");
  assert.deepEqual(run.result, [200, `${bank}/d`, true]);
  const sent = run.requests.map(async (it) => [it.method, it.headers.get("authorization"), await it.text()]);
  assert.deepEqual(await Promise.all(sent), [
    ["POST", "me", "tea"],
    ["POST", "me", "tea"],
    ["GET", null, ""],
  ]);
  assert.deepEqual((await post("/a/b", "manual")).result, [307, `${shop}/a/b`, false]);
  assert.deepEqual((await post("/utf8")).result, [200, `${shop}/%C3%BC%E2%82%AC?%C3%BC`, true]);
  assert.equal((await post("/a/b", "error")).error.fault, "response");
  assert.equal((await post("/loop")).error.fault, "response");
});

test("a request can fail, or be aborted", async () => {
  const away = await attempt(() => fetch(shop), { http: () => Promise.reject(new Error("refused")) });
  assert.deepEqual([away.error.name, away.error.fault, away.requests.length], ["TypeError", "connection", 1]);
  assert.match(away.message, /refused$/);
  assert.equal((await attempt(() => fetch("ftp://127.0.0.1/"))).error.fault, "invalid");
  const controller = new AbortController();
  const http = () => new Promise(() => setImmediate(() => controller.abort("late")));
  assert.equal((await attempt(() => fetch(shop, { signal: controller.signal }), { http })).error, "late");
});

test("a run has the effects of requests that the handler didn't await", async () => {
  const save = async (job) => {
    await fetch(shop, { method: "POST", body: "first" });
    job.state.set("accept", await (await fetch(shop)).text());
  };
  const run = await attempt((job) => void save(job), { http: ({ headers }) => new Response(headers.get("accept")) });
  assert.deepEqual([run.requests.length, run.state], [2, { accept: "*/*" }]);
});
