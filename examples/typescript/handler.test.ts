import assert from "node:assert/strict";
import { test } from "node:test";
import { TestHost } from "hourhand/testing";
import { orderCharge } from "./handler.ts";

const CHARGE = { order: 7, card: "pm_card_visa" };

/** A shop with one order, and a Stripe that gives this answer. */
function host(status: number, answer: object): TestHost {
  return new TestHost({
    id: "charge-7",
    sql: () => [{ id: 7, customer: "Ada", cents: 1250 }],
    http: () => Response.json(answer, { status }),
  });
}

test("charges the amount of the order", async () => {
  const run = await host(200, { id: "pi_1" }).run(orderCharge, CHARGE);
  assert.deepEqual(run.result, { payment: "pi_1", receipt: "<p>Thank you, Ada. You paid 12.50 EUR for order 7.</p>" });
  assert.equal(run.requests[0].headers.get("idempotency-key"), "charge-7");
  assert.match(await run.requests[0].text(), /amount=1250/);
});

test("a declined card is not retried, but an outage is", async () => {
  const declined = await host(402, { error: { type: "card_error", message: "declined" } }).run(orderCharge, CHARGE);
  assert.deepEqual([declined.outcome, declined.message], ["permanent", "declined"]);
  const down = await host(503, { error: { type: "api_error", message: "down" } }).run(orderCharge, CHARGE);
  assert.equal(down.outcome, "retry");
});

test("an invalid payload charges nothing", async () => {
  const run = await host(200, {}).run(orderCharge, { order: "seven" });
  assert.deepEqual([run.outcome, run.requests], ["decode", []]);
});
