// Times the client for TypeScript: QUEUE SINGLES JOBS PAYLOAD. ../clients.py runs it.
import { Client } from "hourhand/client";

const [queue = "", singleCount, jobCount, payloadText = ""] = process.argv.slice(2);
const singles = Array.from({ length: Number(singleCount) }, (_, n) => `${queue}-one-${n}`);
const many = Array.from({ length: Number(jobCount) }, (_, n) => `${queue}-${n}`);
const payload: unknown = JSON.parse(payloadText);
const client = new Client();

async function secondsOf(work: () => Promise<unknown>): Promise<number> {
  const start = performance.now();
  await work();
  return (performance.now() - start) / 1000;
}

const seconds = {
  enqueue: await secondsOf(async () => {
    for (const id of singles) await client.enqueue("noop", payload, { queue, id, delay: "1h" });
  }),
  cancel: await secondsOf(async () => {
    for (const id of singles) await client.cancel(id);
  }),
  enqueue_many: await secondsOf(() =>
    client.enqueueMany(many.map((id) => ({ kind: "noop", payload, queue, id, delay: "1h" }))),
  ),
};
console.log(JSON.stringify(seconds));
