// The side of the engine. Its bindings make values in another realm.
import assert from "node:assert/strict";
import { test } from "node:test";
import { runInNewContext } from "node:vm";
import { handler } from "hourhand";
import { connect, declarations, run } from "hourhand/runtime";

const foreign = (source) => runInNewContext(`(${source})`);
const job = (kind) => ({ kind, meta: [], facts: [], payload: foreign("new Uint8Array([55])") });

test("a module serves the kinds that it declares", async () => {
  assert.throws(declarations, /the module has no handler/);
  const logged = [];
  connect({
    host: { log: (...line) => logged.push(line) },
    state: { get: () => foreign("new Uint8Array([1, 2])") },
  });
  handler("add", { maxAttempts: 2 }, (number) => number + 1);
  handler("bytes", { payload: "bytes" }, (payload, { state }) => {
    assert.ok(payload instanceof Uint8Array && state.getBytes("k") instanceof Uint8Array);
    return foreign("new Uint8Array([3]).buffer");
  });
  handler("bug", () => {
    throw foreign('new RangeError("far", { cause: new Error("near") })');
  });
  assert.equal(declarations(), '{"kind":"add","max_attempts":2}\n{"kind":"bytes"}\n{"kind":"bug"}\n');

  assert.deepEqual(await run(job("add")), new Uint8Array([56]));
  assert.deepEqual(await run(job("bytes")), new Uint8Array([3]));
  const retry = (message) => ({ tag: "retry", val: { message, afterMs: undefined } });
  await assert.rejects(run(job("x")), retry("this module has no handler for the kind x, only for add, bytes, bug"));
  await assert.rejects(run(job("bug")), retry("RangeError: far: near"));
  assert.match(logged.join("\n"), /^error,RangeError: far\n +at .*\nerror,caused by Error: near\n +at /s);

  handler("add", () => {});
  assert.throws(declarations, /the kind add has two handlers/);
});
