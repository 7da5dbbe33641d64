// Charges a subscription each month until it is cancelled. A new price applies from the next charge on.
//
// The table, in the database `shop`:
//   create table charges (subscription text, month integer, cents integer);
//
// The manifest, subscription.toml:
//   [allow]
//   sql = { shop = "write" }
//   enqueue = ["subscription"]
//
// Try it with a month of ten seconds. Each price needs its own event id:
//   hourhand enqueue subscription '{"cents": 990, "monthMs": 10000}' --id ada
//   hourhand send subscription ada price 1190 --event-id price-1
//   hourhand send subscription ada cancel
import { handler } from "hourhand";

type Plan = { cents: number; monthMs: number; firstMonth?: number };
type Events = { price: number; cancel: true };

const MONTHS_PER_RUN = 12;

export const subscription = handler("subscription", { steps: true }, async (plan: Plan, job) => {
  const shop = job.sql("shop");
  const firstMonth = plan.firstMonth ?? 1;
  const renewalMonth = firstMonth + MONTHS_PER_RUN;
  let cents = plan.cents;

  for (let month = firstMonth; month < renewalMonth; month++) {
    const monthEnd = await job.step("charge", () => {
      shop.execute`insert into charges (subscription, month, cents) values (${job.id}, ${month}, ${cents})`;
      return Date.now() + plan.monthMs;
    });

    while (true) {
      // This clock read needs no step, because a wait that has begun keeps its end.
      const timeout = monthEnd - Date.now();
      const event = await job.waitFor<Events>(["price", "cancel"], { timeout });

      if (event === null) break;
      if (event.name === "cancel") return "cancelled";
      cents = event.payload;
    }
  }

  // A run has at most 1,000 steps. A new run takes over the id and the unread events.
  const nextPlan: Plan = { ...plan, cents, firstMonth: renewalMonth };
  job.enqueue("subscription", nextPlan, { id: job.id, queue: job.queue });
  return "renewed";
});
