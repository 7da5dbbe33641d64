// Runs the code of docs/handlers/javascript.md, including the unit test that the page shows.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test } from "node:test";
import * as hourhand from "hourhand";
import * as testing from "hourhand/testing";
import { loadEsbuild } from "../build/tools.js";

const page = readFileSync(new URL("../../../docs/handlers/javascript.md", import.meta.url), "utf8");
// The later blocks are fragments, which need packages such as Handlebars.
const [guide] = page.split("\n## npm packages\n");
const blocks = [...guide.matchAll(/```ts\n(.*?)```/gs)].map(([, block]) => block);
const isTest = (block) => block.includes('"node:test"');
const requirePackage = createRequire(import.meta.url);

/** Runs TypeScript as a module, and returns its exports. Its imports find `modules` first. */
async function load(source, modules) {
  const { code } = await loadEsbuild(import.meta.url).transform(source, { loader: "ts", format: "cjs" });
  const module = { exports: {} };
  new Function("module", "require", code)(module, (name) => modules[name] ?? requirePackage(name));
  return module.exports;
}

const handlers = await load(blocks.filter((block) => !isTest(block)).join(""), { hourhand });
await load(blocks.find(isTest), { "hourhand/testing": testing, "./handler.ts": handlers });

test("the manual's handler sums an order", async () => {
  const run = await new testing.TestHost().run(handlers.orderTotal, { id: 7, cents: [450, 540] });

  assert.equal(run.result, 990);
});

test("the manual's handler closes an order", async () => {
  const run = await new testing.TestHost({ sql: () => 1 }).run(handlers.orderClose, 7);

  assert.equal(run.result, 1);
  assert.deepEqual(run.statements[0].parameters, [7]);
});

test("the manual's handler counts an order and enqueues a notification", async () => {
  const run = await new testing.TestHost({ state: { "ada/orders": 2 } }).run(handlers.orderCount, "ada");

  assert.deepEqual(run.state, { "ada/orders": 3 });
  assert.equal(run.enqueued[0].kind, "order_notify");
});

test("the manual's workflow ships a paid order and closes an unpaid one", async () => {
  const live = (events) => new testing.TestHost({ sql: () => 1, events }).run(handlers.orderLife, 7);
  const paid = await live({ paid: { cents: 990 } });
  const unpaid = await live({});

  assert.equal(paid.enqueued[0].kind, "order_ship");
  assert.equal(unpaid.enqueued[0].kind, "order_close");
});
