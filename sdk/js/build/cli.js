#!/usr/bin/env node
// hourhand-build SOURCE TARGET.wasm
import { spawnSync } from "node:child_process";
import { resolve } from "node:path";
import { bundle } from "./bundle.js";
import { engine } from "./engine.js";
import { BuildError } from "./tools.js";

const [source, target, ...rest] = process.argv.slice(2);
if (!source || !target?.endsWith(".wasm") || rest.length > 0) {
  console.error("usage: hourhand-build SOURCE TARGET.wasm\nexample: hourhand-build handler.ts greet.wasm");
  process.exit(source === "--help" ? 0 : 2);
}

try {
  const { input, sizeNote } = await bundle(resolve(source));
  const hourhand = process.env.HOURHAND_BIN || "hourhand";
  const command = ["handler", "snapshot", await engine(resolve(source)), "--output", target];
  const { status, error } = spawnSync(hourhand, command, { input, stdio: ["pipe", "inherit", "inherit"] });
  if (error && status === null) {
    throw new BuildError(`cannot run ${hourhand} (${error.message}): put it on the PATH, or set HOURHAND_BIN`);
  }
  if (status !== 0 && sizeNote) console.error(`note: ${sizeNote}`);
  process.exit(status ?? 1);
} catch (error) {
  if (!(error instanceof BuildError)) throw error;
  console.error(`error: ${error.message}`);
  process.exit(1);
}
