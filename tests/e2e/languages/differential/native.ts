// Runs all programs in Node.js. The test writes programs.ts.
import { writeFileSync } from "node:fs";
import * as programs from "./programs.ts";

const outputs: Record<string, string> = {};
for (const [name, program] of Object.entries(programs)) outputs[name] = JSON.stringify(await program(process.argv[2]));
writeFileSync("native.json", JSON.stringify(outputs));
process.exit();
