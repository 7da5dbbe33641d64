import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  statSync,
  symlinkSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import Module from "node:module";
import { tmpdir } from "node:os";
import { basename, dirname, join } from "node:path";
import { after, test } from "node:test";
import { fileURLToPath } from "node:url";
import { bundle } from "../build/bundle.js";
import { engine } from "../build/engine.js";
import { locator } from "../build/guest/lines.js";
import { BuildError, findPackage } from "../build/tools.js";
import { unicodeClasses } from "../build/unicode.js";

const library = fileURLToPath(new URL("..", import.meta.url));
const esbuild = findPackage("esbuild", join(process.cwd(), "x")).directory;
// From here on, a project has only the packages that its test gives it.
delete process.env.NODE_PATH;
Module._initPaths();
const root = realpathSync(mkdtempSync(join(tmpdir(), "hourhand-build-")));
after(() => {
  process.chdir(library);
  rmSync(root, { recursive: true });
});

/** Makes a project the working directory. */
function project(files) {
  process.chdir(mkdtempSync(join(root, "project-")));
  mkdirSync("node_modules");
  symlinkSync(library, "node_modules/hourhand");
  symlinkSync(esbuild, "node_modules/esbuild");
  for (const [name, content] of Object.entries(files)) {
    mkdirSync(dirname(name), { recursive: true });
    writeFileSync(name, typeof content === "string" ? content : JSON.stringify(content));
  }
}

async function built(files) {
  project(files);
  const { input, sizeNote } = await bundle(join(process.cwd(), "handler.ts"));
  const bytes = Buffer.from(input);
  const end = 4 + bytes.readUInt32LE(0);
  return { bytes, sizeNote, script: bytes.toString("utf8", 4, end), locate: locator(bytes.subarray(end)) };
}

const IMPORTS = {
  "tsconfig.json": { compilerOptions: { paths: { "@/*": ["./lib/*"] } } },
  "lib/tax.ts": "export const tax: number = 1907;",
  "page.html": "<p>a page</p>",
  "prices.json": { tea: 4507 },
  "node_modules/client/package.json": { exports: { node: "./node.js", worker: "./worker.js" } },
  "node_modules/client/node.js": 'export const client = "for Node.js";',
  "node_modules/client/worker.js": 'export const client = "for workers";',
  "handler.ts": `import { client } from "client"; import { tax } from "@/tax";
    import page from "./page.html"; import prices from "./prices.json";
    export const all = await Promise.resolve([client, tax, page, prices.tea]);`,
};

test("the build takes TypeScript, paths, text, JSON, top-level await and a package's code for workers", async () => {
  const { script } = await built(IMPORTS);
  for (const text of ["for workers", "1907", "<p>a page</p>", "4507"]) assert.ok(script.includes(text), text);
  assert.ok(!script.includes("for Node.js"));
  assert.doesNotThrow(() => new Function(script));
});

test("a native test has the same imports, and its stack names the source", () => {
  project({
    ...IMPORTS,
    "node_modules/old/index.js": 'module.exports = require("node:path").basename("/a/CommonJS");',
    "handler.test.ts": `import { all } from "./handler.ts"; import { EOL } from "node:os"; import old from "old";
      interface Unused {}
      console.log(JSON.stringify(all), old, EOL, new Error().stack);`,
  });
  const printed = execFileSync(process.execPath, ["--import", "hourhand/register", "handler.test.ts"]).toString();
  assert.match(printed, /^\["for workers",1907,"<p>a page<\/p>",4507\] CommonJS.*handler\.test\.ts:3:/s);
});

test("the line table finds file and line, and the bundle has no directory of the machine", async () => {
  const { bytes, script, locate } = await built({
    "../linked/node_modules/old/index.js": '\n\nmodule.exports = () => "in the package";',
    "handler.ts": `import old from "../linked/node_modules/old";
      type Unused = 1;
      console.log("😀", old, [1]
        .concat("in a chain"));`,
  });
  const placeOf = (text) => {
    const before = script.slice(0, script.indexOf(text)).split("\n");
    return locate(before.length, before.at(-1).length + 1);
  };
  assert.equal(placeOf('"in a chain"'), "handler.ts:4");
  assert.equal(placeOf('"in the package"'), "node_modules/old/index.js:3");
  for (const path of [root, library, "linked", "../"]) assert.ok(!bytes.includes(path), path);
});

test("a tagged template may contain the line separators of Unicode", async () => {
  const { script } = await built({ "handler.ts": "String.raw`\u2028\u2029`; class Timeout {} new Timeout();" });
  assert.match(script, /__rename\("Timeout"/);
});

test("packages may probe for Node.js, and the project may install a stand-in", async () => {
  const { script } = await built({
    "package.json": { dependencies: { buffer: "1", events: "1" } },
    "node_modules/buffer/index.js": 'exports.Buffer = "a Buffer from npm";',
    "node_modules/events/index.js": 'export default "events from npm";',
    "node_modules/probe/package.json": { browser: { fs: false } },
    "node_modules/probe/index.js": `try { require("crypto"); } catch {}
      require("fs"); exports.later = () => import("node:path"); exports.version = () => process.version;
      if (process.env.NODE_ENV !== "production") require("net");`,
    "handler.ts": `import "probe"; import events from "node:events"; const WebSocket = 1;
      console.log(Buffer, events, WebSocket, typeof Intl === "object" && Intl);`,
  });
  for (const text of ["a Buffer from npm", "events from npm", "process.version", "typeof Intl"]) {
    assert.ok(script.includes(text), text);
  }
});

test("the AWS SDK gets its XML parser that needs no browser", async () => {
  const at = "node_modules/@aws-sdk/xml-builder";
  const { script } = await built({
    [`${at}/package.json`]: { browser: { "./xml-parser": "./xml-parser.browser" } },
    [`${at}/index.js`]: 'import "./xml-parser";',
    [`${at}/xml-parser.js`]: 'console.log("a plain parser");',
    [`${at}/xml-parser.browser.js`]: "new DOMParser();",
    "handler.ts": 'import "@aws-sdk/xml-builder";',
  });
  assert.ok(script.includes("a plain parser"));
});

test("the note for a large bundle names its largest packages first", async () => {
  const code = (bytes) => `console.log("${" ".repeat(bytes)}");`;
  const packages = { "node_modules/pdf/index.js": code(10_000), "node_modules/@a/sheets/index.js": code(3_000_000) };

  const large = await built({ ...packages, "handler.ts": 'import "pdf"; import "@a/sheets";' });
  assert.match(large.sizeNote, /are @a\/sheets \(3000 kB\), .*pdf \(10 kB\).*\n.*second project/);

  const small = await built({ ...packages, "handler.ts": 'import "pdf";' });
  assert.equal(small.sizeNote, undefined);
});

const PACKAGES = {
  "node_modules/@db/driver/index.js": 'require("fs"); require("wire");',
  "node_modules/wire/index.js": 'exports.connect = () => require("node:net");',
  "node_modules/lazy/index.js": 'exports.connect = () => import("node:tls");',
  "node_modules/images/index.js": 'require("./images.node");',
  "node_modules/images/images.node": "",
  "node_modules/hash/package.json": { dependencies: { "node-gyp-build": "4" } },
  "node_modules/hash/index.js": 'require("path");',
  "node_modules/shell/index.js": 'import "child_process";',
  "node_modules/mail/index.js": 'require("util"); require("fs");',
  "node_modules/format/index.js": 'require("util");',
};
const REFUSALS = [
  [
    'import "@db/driver"',
    /^the package @db\/driver, which handler.ts imports, needs a socket .*wire.*\n.*job\.sql[^\n]*$/,
  ],
  ['import "lazy"', /^the package lazy, .* needs a socket/],
  ['import "mail"', /^the package mail, .* needs Node\.js \("fs".*\n.*HTTP API.*webhook receiver/],
  ['import "format"', /^the package format, .*\n.*npm install util/],
  ['import "images"', /^the package images, .* needs a native addon/],
  ['import "hash"', /^the package hash, .* needs a native addon/],
  [
    'import "shell"; import "hash"',
    /package hash, .*addon.*package shell, .* needs Node\.js \("child_process".*receiver/s,
  ],
  ['\nawait import("node:fs/promises")', /^handler\.ts:2 needs Node\.js.*\n.*Import them instead/],
  ["export const load = (name) => import(name)", /^handler\.ts:1 imports a name .*\n.*as a pattern/],
  ["export const load = (name) => require(name)", /^handler\.ts:1 imports a name/],
  ['export const load = (name) => import("./" + name + ".absent")', /^handler\.ts:1 imports a name/],
  ['import "node:events"', /run `npm install events`/],
  ['\n\nBuffer.from("a")', /^handler\.ts:3 uses Buffer.*\n.*npm install buffer/],
  ["new MessageChannel()", /^handler\.ts:1 uses MessageChannel.*\n.*EventTarget/],
  ['performance.mark("a")', /^handler\.ts:1 uses performance\.mark.*\n.*performance\.now/],
  ['import "node:crypto"', /npm install buffer @noble\/hashes/],
  ['new WebSocket("")', /^handler\.ts:1 uses WebSocket.*\n.*no sockets/],
  ["new Intl.Segmenter()", /^handler\.ts:1 uses Intl\.Segmenter.*\n.*own locale data/],
  ['import "absent"', /^Could not resolve "absent".*handler\.ts:1/s],
  ["\nconst = 1", /^Expected identifier.*handler\.ts:2/s],
];
for (const [source, message] of REFUSALS) {
  test(`the build refuses ${source.trim()}`, () =>
    assert.rejects(built({ ...PACKAGES, "handler.ts": source }), (error) => {
      assert.ok(error instanceof BuildError, error);
      assert.match(error.message, message);
      return true;
    }));
}

test("a project without the packages for Intl is told one command, with the versions of a new project", async () => {
  const template = readFileSync(join(library, "../../runner/crates/tools/templates/js/package.json.txt"), "utf8");
  const wanted = Object.entries(JSON.parse(template).devDependencies).filter(([name]) => /formatjs|unorm/.test(name));
  const files = { "handler.ts": 'import "old"', "node_modules/old/index.js": "exports.f = (n) => n.toLocaleString()" };
  for (const [name] of wanted) files[`node_modules/${name}/package.json`] = { version: "0.1.0" };
  const command = `npm install -D -E ${wanted.map((entry) => entry.join("@")).join(" ")}`;
  await assert.rejects(built(files), (error) => error.message.endsWith(command));
});

test("a module has only the parts of Intl that its code mentions, and locales are checked", async () => {
  const { script } = await built({ "handler.ts": "console.log((input, form) => input.normalize(form))" });
  assert.ok(script.includes("__intl(){}"));
  for (const locales of ["de", ["de_DE"], ["xx"], [null]]) {
    await assert.rejects(built({ "handler.ts": "", "package.json": { hourhand: { locales } } }), /hourhand\.locales/);
  }
});

test("the build names what node:crypto lacks, and packages don't get a part of it", async () => {
  const installed = (name) => join(esbuild, "..", name);
  const lacking = /handler\.ts:2 uses (scrypt|crypto\.subtle\.encrypt), .*\n.*@noble/;
  for (const [source, message] of [
    ['import all from "node:crypto";\nall.scrypt()', lacking],
    ['import * as all from "crypto";\nall.scrypt()', lacking],
    ["\ncrypto.subtle.encrypt()", lacking],
    ['import "signer"', /the package signer, .* needs Node\.js/],
  ]) {
    project({ "handler.ts": source, "node_modules/signer/index.js": 'require("crypto");' });
    symlinkSync(installed("buffer"), "node_modules/buffer");
    symlinkSync(installed("@noble"), "node_modules/@noble");
    await assert.rejects(bundle(join(process.cwd(), "handler.ts")), message);
  }
});

test("a project that doesn't use Buffer doesn't contain it", async () => {
  const { script } = await built({ "node_modules/buffer/index.js": 'exports.Buffer = "from npm";', "handler.ts": "" });
  assert.ok(!script.includes("from npm"));
});

test("a Unicode property becomes a class of the same characters", () => {
  const classes = unicodeClasses(String.raw`/\p{Lu}\P{L}\p{Emoji}\p{Unknown}/u`);
  assert.deepEqual(Object.keys(classes), ["\\p{Lu}", "\\P{L}", "\\p{Emoji}"]);
  for (const [property, inside] of Object.entries(classes)) {
    const matches = (pattern) => "aZÉé-]\\^1 😀𐐀中".match(new RegExp(pattern, "gu"));
    assert.deepEqual(matches(`[${inside}]`), matches(property));
  }
});

test("the cache of engines is private, and a new engine removes those that are out of use", async () => {
  const compiler = "node_modules/@bytecodealliance/componentize-js";
  project({
    [`${compiler}/package.json`]: { type: "module" },
    [`${compiler}/src/componentize.js`]: "export const componentize = () => ({ component: new Uint8Array(1) });",
    [`${compiler}/lib/spidermonkey-embedding-splicer.js`]: "export const splicer = {};",
  });
  process.env.XDG_CACHE_HOME = join(process.cwd(), "cache");
  process.umask(0o002);
  const engineOf = (version) => {
    writeFileSync(`${compiler}/package.json`, JSON.stringify({ type: "module", version }));
    return engine(join(process.cwd(), "handler.ts"));
  };
  const [unused, used] = [await engineOf("1"), await engineOf("2")];
  const python = join(dirname(used), "python-1.wasm");
  writeFileSync(python, "");
  for (const path of [unused, used, python]) utimesSync(path, 0, 0);
  const kept = [await engineOf("2"), await engineOf("3"), python].map((path) => basename(path));
  assert.deepEqual(readdirSync(dirname(used)).sort(), kept.sort());
  for (const path of ["cache", "cache/hourhand"]) assert.equal(statSync(path).mode & 0o777, 0o700);
});

test("the command explains a wrong use and a missing source", () => {
  project({});
  const run = (...words) =>
    spawnSync(process.execPath, [join(library, "build/cli.js"), ...words], { encoding: "utf8" });
  const [wrong, missing] = [run("handler.ts"), run("handler.ts", "a.wasm")];
  assert.deepEqual([wrong.status, missing.status], [2, 1]);
  assert.match(wrong.stderr, /^usage: hourhand-build SOURCE TARGET\.wasm/);
  assert.match(missing.stderr, /^error: .*handler\.ts does not exist\n$/);
});
