// Runs one program in a job. The test writes programs.ts.
import { handler } from "hourhand";
import * as programs from "./programs.ts";

handler("run", { maxAttempts: 1, timeout: "5m" }, async ([name, echo]: string[]) =>
  new TextEncoder().encode(JSON.stringify(await Reflect.get(programs, name)(echo))),
);
