// The job that closes an order in PostgreSQL, with a receipt or without.
'use strict';
const { createHash } = require('crypto');
const { Pool } = require('pg');

const pool = new Pool({ connectionString: process.env.BENCH_DATABASE, max: Number(process.env.BENCH_CONNECTIONS) });
const statement = String(process.env.BENCH_STATEMENT).replace(':id', '$1');
const RECEIPT = 'insert into hourhand_receipts (job_key, job) values ($1, $2) on conflict do nothing';

/**
 * At least once: one statement, which commits by itself.
 * @param {number} order
 * @returns {Promise<void>}
 */
async function close(order) {
  await pool.query(statement, [order]);
}

/**
 * Exactly once: a second run of the job finds its receipt, and skips the statement.
 * @param {number} order
 * @param {string} job the id of the job
 * @returns {Promise<void>}
 */
async function closeOnce(order, job) {
  const client = await pool.connect();
  try {
    await client.query('begin');
    const { rowCount } = await client.query(RECEIPT, [createHash('sha256').update(job).digest(), job]);
    if (rowCount === 1) await client.query(statement, [order]);
    await client.query('commit');
  } catch (error) {
    await client.query('rollback');
    throw error;
  } finally {
    client.release();
  }
}

module.exports = process.env.BENCH_RECEIPTS ? closeOnce : close;
