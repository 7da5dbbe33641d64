// An application with a function for each way in which one can end. Each run adds its job's id to the file `runs`.
import { appendFileSync, existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Receiver } from "../../sdk/js/src/receiver/index.js";

export const receiver = new Receiver();

async function run(_, job) {
  appendFileSync("runs", `${job.id}\n`);

  if (job.kind === "fails") throw new Error("the bank is closed");
  if (job.kind === "kills") process.kill(process.pid, "SIGKILL");
  while (job.kind === "hangs" || (job.kind === "slow" && !existsSync("slow-may-end"))) await sleep(50);
}

for (const kind of ["succeeds", "fails", "slow", "hangs", "kills"]) receiver.handler(kind, run);
