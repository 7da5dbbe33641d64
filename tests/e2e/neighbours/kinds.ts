// The kinds of table.rs, with those steps of the Rust handler `sql_steps` that the row for TypeScript needs.
import { handler, type Job } from "hourhand";

type Step = { do: "compute"; rounds: number } | { do: "get"; url: string } | { do: "sql"; text: string };

function compute(rounds: number): number {
  let sum = 0;
  for (let round = 0; round < rounds; round++) sum = (sum * 31 + round) % 65_521;
  return sum;
}

async function takeSteps({ steps }: { steps: Step[] }, job: Job): Promise<void> {
  for (const step of steps) {
    if (step.do === "compute") compute(step.rounds);
    if (step.do === "get") await fetch(step.url);
    if (step.do === "sql") job.sql("shop").execute(step.text);
  }
}

export const bad = handler("bad", takeSteps);
export const quick = handler("quick", takeSteps);
export const computes = handler("computes", takeSteps);
export const calls = handler("calls", takeSteps);
export const writes = handler("writes", takeSteps);
