// A whole job: it checks its payload, reads an order, charges it, and updates it. BullMQ's is ../node/charge.js.
import { handler, Permanent, Retry } from "hourhand";
import { z } from "zod";

const API = "https://127.0.0.1:21443";

const Charge = z.object({
  id: z.int().nonnegative(),
  card: z.string().startsWith("pm_"),
  currency: z.enum(["eur", "usd"]),
  email: z.email(),
  items: z.array(z.object({ sku: z.string().min(1), quantity: z.int().positive() })).min(1),
  note: z.string().max(200).optional(),
});

interface Order {
  customer: string;
  cents: number;
}

export const orderCharge = handler("fetch", { payload: Charge }, async (charge, job) => {
  const shop = job.sql("shop");
  const order = shop.optional<Order>`select customer, cents from orders where id = ${charge.id}`;
  if (!order) throw new Permanent(`there is no order ${charge.id}`);
  const response = await fetch(`${API}/v1/payment_intents`, {
    method: "POST",
    headers: { authorization: "Bearer bench", "content-type": "application/json", "idempotency-key": job.id },
    body: JSON.stringify({
      amount: order.cents,
      currency: charge.currency,
      customer: order.customer,
      payment_method: charge.card,
      receipt_email: charge.email,
      confirm: true,
    }),
  });
  if (!response.ok) throw new Retry(`status ${response.status}`);
  const payment = (await response.json()) as { id: string };
  shop.execute`update orders set payment = ${payment.id}, paid_at = now() where id = ${charge.id}`;
});
