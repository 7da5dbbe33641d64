// The whole job: what ../handlers/javascript_whole.ts does. Each statement is prepared, and commits by itself.
'use strict';
const { Pool } = require('pg');
const { z } = require('zod');
const send = require('./send');

const API = process.env.BENCH_API;
const READ = { name: 'read', text: 'select customer, cents from orders where id = $1' };
const UPDATE = { name: 'update', text: 'update orders set payment = $1, paid_at = now() where id = $2' };
const pool = new Pool({ connectionString: process.env.BENCH_DATABASE, max: Number(process.env.BENCH_CONNECTIONS) });

const Charge = z.compile(z.object({
  id: z.int().nonnegative(),
  card: z.string().startsWith('pm_'),
  currency: z.enum(['eur', 'usd']),
  email: z.email(),
  items: z.array(z.object({ sku: z.string().min(1), quantity: z.int().positive() })).min(1),
  note: z.string().max(200).optional(),
}));

/**
 * @param {unknown} payload
 * @param {string} job the id of the job
 * @returns {Promise<void>}
 */
async function chargeOrder(payload, job) {
  const charge = Charge.parse(payload);
  const [order] = (await pool.query({ ...READ, values: [charge.id] })).rows;
  if (!order) throw new Error(`there is no order ${charge.id}`);
  const answer = await send({
    url: `${API}/v1/payment_intents`,
    method: 'POST',
    headers: [['authorization', 'Bearer bench'], ['content-type', 'application/json'], ['idempotency-key', job]],
    body: JSON.stringify({
      amount: order.cents,
      currency: charge.currency,
      customer: order.customer,
      payment_method: charge.card,
      receipt_email: charge.email,
      confirm: true,
    }),
  });
  await pool.query({ ...UPDATE, values: [JSON.parse(answer).id, charge.id] });
}

module.exports = chargeOrder;
