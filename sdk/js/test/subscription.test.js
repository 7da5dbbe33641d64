// Tests examples/workflows/subscription.ts.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { TestHost } from "hourhand/testing";
import { loadEsbuild } from "../build/tools.js";

// The example has no node_modules.
const source = readFileSync(new URL("../../../examples/workflows/subscription.ts", import.meta.url), "utf8");
const linked = source.replace('"hourhand"', JSON.stringify(import.meta.resolve("hourhand")));
const { code } = await loadEsbuild(import.meta.url).transform(linked, { loader: "ts" });
const { subscription } = await import(`data:text/javascript,${encodeURIComponent(code)}`);

const plan = { cents: 100, monthMs: 60_000 };
const price = (payload) => ({ name: "price", payload });
const live = (events, payload = plan) => new TestHost({ id: "ada", sql: () => 1, events }).run(subscription, payload);
const charges = (run) => run.statements.map(({ parameters }) => parameters.join(" "));

test("a subscription charges the latest price each month until its cancel", async () => {
  const run = await live([price(200), price(300), null, { name: "cancel" }]);

  assert.deepEqual(charges(run), ["ada 1 100", "ada 2 300"]);
  assert.deepEqual([run.result, run.enqueued], ["cancelled", []]);
});

test("a new price doesn't move the end of the month", async (context) => {
  let now = Date.now();
  context.mock.method(Date, "now", () => now);
  const priceAfterTenSeconds = () => {
    now += 10_000;
    return 200;
  };

  const run = await live({ price: priceAfterTenSeconds, cancel: true });
  const waits = run.steps.filter(({ kind }) => kind === "wait");
  assert.deepEqual(
    waits.map(({ waitMs }) => waitMs),
    [60_000, 50_000],
  );
});

test("a subscription hands its id and price to a new run after 12 months", async () => {
  const first = await live([price(200)]);
  const [next] = first.enqueued;
  assert.deepEqual([first.result, charges(first).length, next.id], ["renewed", 12, "ada"]);

  const second = await live({ cancel: true }, next.payload);
  assert.deepEqual(charges(second), ["ada 13 200"]);
});
