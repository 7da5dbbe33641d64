import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test } from "node:test";

const require = createRequire(new URL("../", import.meta.url));
const { exports } = JSON.parse(readFileSync(new URL("../package.json", import.meta.url)));

test("Node.js has one copy of each class for import and require", async () => {
  assert.equal(require("hourhand/receiver").Permanent, (await import("hourhand")).Permanent);
});

test("the entries for Jest have the exports of the ES modules", async () => {
  // The adapters import their libraries, which only `require` finds by NODE_PATH.
  assert.equal(typeof require(exports["./kysely"].require).postgresDialect, "function");
  assert.equal(typeof require(exports["./drizzle"].require).drizzleSqlite, "function");

  for (const entry of [".", "./client", "./receiver", "./testing"]) {
    const imported = await import(`hourhand${entry.slice(1)}`);
    assert.deepEqual(Object.keys(require(exports[entry].require)).sort(), Object.keys(imported));
  }

  const client = new (require(exports["./testing"].require).FakeClient)();
  await client.enqueue("close", { id: 7 }, { at: new Date(Date.now() + 60_000) });
  assert.deepEqual(client.jobs[0].payload, { id: 7 });
});
