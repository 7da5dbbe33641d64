// Keeps what the build makes for Intl. Reading the tables from Node.js takes seconds.
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";

/** @type {(key: unknown[], make: () => string) => string} Made once for each version of Node.js and of this code. */
export function cached(key, make) {
  const hash = createHash("sha256").update(JSON.stringify([key, process.versions]));
  for (const sources of [new URL("./", import.meta.url), new URL("../guest/intl/", import.meta.url)]) {
    for (const name of readdirSync(sources)) hash.update(readFileSync(new URL(name, sources)));
  }
  const directory = join(process.env.XDG_CACHE_HOME || join(homedir(), ".cache"), "hourhand", "intl");
  const path = join(directory, hash.digest("hex").slice(0, 16));
  if (existsSync(path)) return readFileSync(path, "utf8");
  const text = make();
  try {
    mkdirSync(directory, { recursive: true, mode: 0o700 });
    writeFileSync(`${path}.${process.pid}`, text);
    renameSync(`${path}.${process.pid}`, path);
  } catch {
    // A cache can be read-only.
  }
  return text;
}
