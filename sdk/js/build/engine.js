// The engine: a JavaScript interpreter as a component, without any handler. It is built once on a machine.
import { createHash } from "node:crypto";
import * as fs from "node:fs";
import { homedir, tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { faster } from "./bindings.js";
import { findPackage } from "./tools.js";

const WORLD = `
world engine {
  include interpreter;
  import wasi:cli/environment@0.2.12;
  export prepare: func(bundle: list<u8>) -> result<list<u8>, string>;
}
package wasi:cli@0.2.12 {
  interface environment { get-environment: func() -> list<tuple<string, string>>; }
}`;
const OPTIONS = { worldName: "engine", disableFeatures: ["fetch-event"] };
const KEPT = "random_get";
/** How long a build waits for another one that builds the engine. */
const WAIT_MS = 300_000;
const UNUSED_MS_MAX = 30 * 86_400_000;

/**
 * The path of the engine, which is built if it is missing.
 * @param {string} source A file of the project.
 */
export async function engine(source) {
  const compiler = findPackage("@bytecodealliance/componentize-js", source);
  const read = (/** @type {string} */ name) => fs.readFileSync(new URL(name, import.meta.url), "utf8");
  const [glue, wit] = [read("glue.js"), `${read("job.wit")}\n${WORLD}\n`];
  const inputs = [glue, wit, read("bindings.js"), compiler.version, OPTIONS, KEPT];
  const hash = createHash("sha256").update(JSON.stringify(inputs));
  const cache = process.env.XDG_CACHE_HOME || join(homedir(), ".cache");
  const path = join(cache, "hourhand", "engines", `javascript-${hash.digest("hex").slice(0, 16)}.wasm`);
  if (fs.existsSync(path)) return markedAsUsed(path);

  console.error("Building the JavaScript engine. This happens once on a machine, and takes about half a minute.");
  // The runner keeps compiled code beside the engines, and distrusts a directory that others can write to.
  fs.mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  removeUnused(dirname(path));
  const lock = `${path}.lock`;
  while (!tryLock(lock)) await sleep(200);
  try {
    if (fs.existsSync(path)) return path;
    const staged = `${path}.${process.pid}.staged`;
    fs.writeFileSync(staged, await compile(compiler.directory, glue, wit));
    fs.renameSync(staged, path);
    return path;
  } finally {
    fs.rmSync(lock, { force: true });
  }
}

/** @param {string} path */
function markedAsUsed(path) {
  try {
    fs.utimesSync(path, new Date(), new Date());
  } catch {
    // A cache can be read-only.
  }
  return path;
}

/** @param {string} engines */
function removeUnused(engines) {
  for (const name of fs.readdirSync(engines).filter((name) => name.startsWith("javascript-"))) {
    const used = fs.statSync(join(engines, name), { throwIfNoEntry: false })?.mtimeMs ?? Date.now();
    if (Date.now() - used > UNUSED_MS_MAX) fs.rmSync(join(engines, name), { force: true });
  }
}

/**
 * The lock only saves work: two builds that both get it write the same engine.
 * @param {string} lock
 */
function tryLock(lock) {
  try {
    fs.writeFileSync(lock, String(process.pid), { flag: "wx" });
    return true;
  } catch {
    try {
      // Signal 0 throws if the owner has ended.
      process.kill(Number(fs.readFileSync(lock, "utf8")), 0);
      if (Date.now() - fs.statSync(lock).mtimeMs < WAIT_MS) return false;
    } catch {}
    fs.writeFileSync(lock, String(process.pid));
    return true;
  }
}

/**
 * @param {string} compiler The directory of componentize-js.
 * @param {string} glue
 * @param {string} wit
 * @returns {Promise<Uint8Array>}
 */
async function compile(compiler, glue, wit) {
  const load = (/** @type {string} */ file) => import(pathToFileURL(join(compiler, file)).href);
  const { componentize, version } = await load("src/componentize.js");
  // The compiler replaces this import with a trap, and RSA and ECDSA need it. Under another name it stays.
  const { splicer } = await load("lib/spidermonkey-embedding-splicer.js");
  const { spliceBindings, stubWasi } = splicer;
  splicer.stubWasi = (/** @type {Uint8Array} */ module, /** @type {unknown[]} */ ...rest) =>
    renamed(stubWasi(renamed(module, KEPT, KEPT.toUpperCase()), ...rest), KEPT.toUpperCase(), KEPT);
  splicer.spliceBindings = (/** @type {unknown[]} */ ...values) => {
    const spliced = spliceBindings(...values);
    // guest/internals.js refuses the other versions, with a remedy.
    return version === "0.23.0" ? { ...spliced, jsBindings: faster(spliced.jsBindings) } : spliced;
  };
  // The compiler leaves the paths of its input and of the working directory in the engine.
  const [before, work] = [process.cwd(), fs.realpathSync(fs.mkdtempSync(join(tmpdir(), "hourhand-")))];
  try {
    process.chdir(work);
    fs.writeFileSync("glue.js", glue);
    return (await componentize({ ...OPTIONS, sourcePath: join(work, "glue.js"), witWorld: wit })).component;
  } finally {
    process.chdir(before);
    fs.rmSync(work, { recursive: true, force: true });
  }
}

/**
 * A core module with another name, of the same length, for one of its imports.
 * @param {Uint8Array} module
 * @param {string} from
 * @param {string} to
 */
function renamed(module, from, to) {
  const bytes = Buffer.from(module);
  bytes.write(to, bytes.indexOf(from));
  return bytes;
}
