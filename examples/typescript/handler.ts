// Charges an order through Stripe, and returns its receipt: {"order": 7, "card": "pm_card_visa"}
import { handler, Permanent } from "hourhand";
import Mustache from "mustache";
import Stripe from "stripe";
import { z } from "zod";

const API = new URL("https://api.stripe.com");
const RECEIPT = "<p>Thank you, {{customer}}. You paid {{euros}} EUR for order {{id}}.</p>";

const Charge = z.object({ order: z.int().positive(), card: z.string().startsWith("pm_") });

interface Order {
  id: number;
  customer: string;
  cents: number;
}

// The runner adds the real key to each request, and retries failed jobs.
const stripe = new Stripe("set-by-the-runner", {
  protocol: API.protocol === "http:" ? "http" : "https",
  host: API.hostname,
  port: API.port || 443,
  maxNetworkRetries: 0,
});

export const orderCharge = handler("order_charge", { payload: Charge, timeout: "20s" }, async (charge, job) => {
  const shop = job.sql("shop");
  const order = shop.optional<Order>`select id, customer, cents from orders where id = ${charge.order}`;
  if (!order) throw new Permanent(`there is no order ${charge.order}`);
  const receipt = Mustache.render(RECEIPT, { ...order, euros: (order.cents / 100).toFixed(2) });
  try {
    const payment = await stripe.paymentIntents.create(
      { amount: order.cents, currency: "eur", payment_method: charge.card, confirm: true, off_session: true },
      // The id is the same for every attempt, so a retry doesn't charge again.
      { idempotencyKey: job.idempotencyKey },
    );
    return { payment: payment.id, receipt };
  } catch (error) {
    if (error instanceof Stripe.errors.StripeCardError) throw new Permanent(error.message);
    throw error;
  }
});
