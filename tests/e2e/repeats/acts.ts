// Does what its payload lists, like guest-examples/fixtures/acts.
import { handler } from "hourhand";

const LARGE = "x".repeat(2_000);

handler("acts", async (acts: [string, string][], job) => {
  let count = 0;
  const ballast: ArrayBuffer[] = [];

  for (const [act, argument] of acts) {
    if (act === "get") {
      await (await fetch(argument)).text();
    } else if (act === "post") {
      const body = `${job.id} ${crypto.randomUUID()} ${Math.random()} ${Date.now()}`;
      await (await fetch(argument, { method: "POST", body })).text();
    } else if (act === "post_count") {
      await fetch(argument, { method: "POST", body: String(count) });
    } else if (act === "post_if_uncounted") {
      if (count === 0) await fetch(argument, { method: "POST" });
    } else if (act === "post_key") {
      await fetch(argument, { method: "POST", body: job.idempotencyKey });
    } else if (act === "read_count") {
      count = (await job.state.get<number>("count")) ?? 0;
    } else if (act === "write_count") {
      job.state.set("count", count + 1);
    } else if (act === "update") {
      await job.sql("shop").execute`update orders set total = total + 1 where id = ${Number(argument)}`;
    } else if (act === "serialize") {
      await job.sql("shop").execute`set transaction isolation level serializable`;
      await job.sql("shop").query`select count(total) from orders`;
    } else if (act === "post_chains") {
      const chain = async ([method, path]: string[]) => {
        await (await fetch(argument + path, { method })).text();
        await (await fetch(argument, { method: "POST", body: path + crypto.randomUUID() })).text();
      };
      const pause = new Promise((resolve) => setTimeout(resolve, 100));
      await Promise.all([pause, ...[["POST", "/slow"], ["GET", "/brief"], ["POST", "/"]].map(chain)]);
    } else if (act === "post_with_timer") {
      const post = fetch(`${argument}/brief`, { method: "POST", signal: AbortSignal.timeout(4_000) });
      await Promise.all([fetch(`${argument}/tiring`), post]);
    } else if (act === "post_large") {
      await fetch(argument, { method: "POST", body: LARGE });
    } else if (act === "write_large") {
      job.state.set("large", LARGE);
    } else if (act === "return_large") {
      return LARGE;
    } else if (act === "enqueue") {
      job.enqueue(argument);
    } else if (act === "select") {
      await job.sql("shop").query`select generate_series(1, ${Number(argument)}::int)`;
    } else if (act === "disconnect") {
      await job.sql("shop").execute`select pg_terminate_backend(pg_backend_pid())`;
    } else if (act === "grow") {
      ballast.push(new ArrayBuffer(Number(argument) << 20));
    } else {
      throw new Error(act);
    }
  }
  return null;
});
