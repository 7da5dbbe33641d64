// Explains why a handler cannot work in the sandbox.
import { existsSync, readFileSync } from "node:fs";
import { isBuiltin } from "node:module";
import { locator } from "./guest/lines.js";
import { shortName } from "./lines.js";
import { BuildError } from "./tools.js";

const INTL = ["DisplayNames", "DurationFormat", "Segmenter", "supportedValuesOf"];
export const SOCKETS = ["net", "tls", "dgram", "dns", "http2", "cloudflare:sockets"];
const NO_SOCKETS =
  "A handler has no sockets. Use job.sql() for a database, and fetch() for a service with an HTTP API.";
const NO_ADDONS =
  "A handler cannot load machine code. Use a package in plain JavaScript, or call a service with fetch().";
const USE_RECEIVER = "Or run this job in Node.js, with a webhook receiver (hourhand/receiver).";
const REPLACE_PACKAGE = "Call the service's HTTP API with fetch(), or use a package that runs in edge workers.";
const NO_THREADS = "A handler has one thread. Call the function directly, or use an EventTarget or job.enqueue().";
const THREADS = ["Atomics", "BroadcastChannel", "MessageChannel", "MessagePort", "SharedArrayBuffer", "Worker"];
const MEASURES = ["performance.mark", "performance.measure", "PerformanceObserver"];
const SUBTLE = ["encrypt", "decrypt", "deriveBits", "deriveKey", "generateKey", "exportKey", "wrapKey", "unwrapKey"];
const CRYPTO = ["createHash", "createHmac", "randomBytes", "randomUUID", "subtle", "timingSafeEqual", "webcrypto"];
/** @type {Record<string, string>} For each file of guest/node: what to do about an export that it lacks. */
const PARTS = {
  buffer: "Use Buffer, Blob or TextDecoder.",
  crypto: `Use ${CRYPTO.join(", ")}, or a package such as jose, @noble/hashes or @noble/ciphers.`,
};
/** @type {(place: string, name: string, remedy: string) => string} */
const lacks = (place, name, remedy) => `${place} uses ${name}, which the sandbox lacks.\n  ${remedy}`;
/** @type {[RegExp, string][]} */
const STAND_IN_ADVICE = [
  [/^path$/, "npm has a stand-in: run `npm install path-browserify`."],
  [/^(buffer|events|punycode|string_decoder|util)$/, "npm has a stand-in: run `npm install $&`."],
];
/** @type {[RegExp, string][]} For the project's own code. */
const ADVICE = [
  [/^https?$/, "Use fetch(), or a client that is built on it."],
  [/^(child_process|cluster|worker_threads)$/, "A handler cannot start programs or threads."],
  [/^fs\b/, 'A handler has no files. Import them instead, as in: import page from "./page.html".'],
  [
    /^crypto$/,
    "Use the global `crypto`, or a package such as jose. " +
      "Your own code gets the hashes of node:crypto after `npm install buffer @noble/hashes`.",
  ],
  [/^zlib$/, "Use CompressionStream and DecompressionStream, or the package fflate."],
  [/^(querystring|url)$/, "Use the globals URL and URLSearchParams."],
  [/^timers\b/, "Use the global timers, as in: await new Promise((resolve) => setTimeout(resolve, ms))."],
  [/^assert\b/, "Throw an error instead."],
  ...STAND_IN_ADVICE,
  [/^.*$/, "A handler has web APIs only. Use a package that also runs in browsers or edge workers."],
];
/** The dependencies by which packages load their addons. */
const ADDON_LOADER = /^(bindings|nan|node-addon-api|node-gyp-build|prebuild-install|.*node-pre-gyp|.*linux-x64.*)$/;

/** @type {(names: string[], remedy: string, prefix?: string) => Record<string, string>} */
const each = (names, remedy, prefix = "") => Object.fromEntries(names.map((name) => [prefix + name, remedy]));
/**
 * Globals that the engine lacks, and what to do. Packages may test for them.
 * @type {Record<string, string>}
 */
const GLOBALS = {
  process: "Only process.env exists. Use queueMicrotask() for nextTick, and performance.now() for hrtime.",
  Buffer: "Use Uint8Array, TextEncoder and btoa, or run `npm install buffer`.",
  ...each(INTL, "Use a package that has its own locale data.", "Intl."),
  ...each(SUBTLE, "Use @noble/ciphers or @noble/hashes.", "crypto.subtle."),
  ...each(THREADS, NO_THREADS),
  ...each(MEASURES, "Subtract two values of performance.now()."),
  ...each(["EventSource", "XMLHttpRequest"], "Use fetch()."),
  MessageEvent: "Use CustomEvent.",
  "ReadableStream.from": "Use new ReadableStream({ pull }).",
  TextEncoderStream: "Use a TransformStream with a TextEncoder.",
  WebAssembly: NO_ADDONS,
  WebSocket: NO_SOCKETS,
};
const mark = (/** @type {string} */ name) => `ǂ${name.slice(1, -1)}ǂ`;
/** For esbuild's `define`, which replaces a name only where it means the global. A mark is as long as its name. */
export const MARKS = Object.fromEntries(Object.keys(GLOBALS).map((name) => [name, mark(name)]));

/**
 * Puts the names of the globals back. Throws if the project's own code uses one without a `typeof` test.
 * @param {string} code
 * @param {Uint8Array} lines
 */
export function unmark(code, lines) {
  const locate = locator(lines);
  const names = Object.fromEntries(Object.keys(GLOBALS).map((name) => [mark(name), name]));
  const marks = new RegExp(`(typeof )?(${Object.keys(names).join("|")})`, "g");
  const tested = new Set();
  const refusals = new Set();
  const unmarked = code.split("\n").map((text, line) =>
    text.replace(marks, (_, test = "", found, column) => {
      const name = names[found];
      const place = locate(line + 1, column + test.length + 1);
      const use = place.replace(/\d+$/, name);
      if (test) tested.add(use);
      if (!tested.has(use) && !place.startsWith("node_modules/")) refusals.add(lacks(place, name, GLOBALS[name]));
      return test + name;
    }),
  );
  for (const [line, text] of unmarked.entries()) {
    for (const { 1: name, index } of text.matchAll(/\b__nodeCrypto\.(\w+)/g)) {
      if (!CRYPTO.includes(name)) refusals.add(lacks(locate(line + 1, index + 1), name, PARTS.crypto));
    }
  }
  if (refusals.size > 0) throw new BuildError([...refusals].join("\nerror: "));
  // esbuild's error for a package's lazy import. The padding keeps the positions of the line table.
  const late = /'Dynamic require of "'\+(\w+)\+'" is not supported'/;
  return unmarked.join("\n").replace(late, (text, name) => `__engine.whyNoModule(${name})`.padEnd(text.length));
}

/** The messages of esbuild about imports that it leaves for later. */
export const COMPUTED = ["unsupported-dynamic-import", "unsupported-require-call", "empty-glob"];

/** @param {import("esbuild").Message[]} warnings Those about the project's own code. */
export function refuseImports(warnings) {
  const absent = warnings.flatMap(absentExport);
  if (absent.length > 0) throw new BuildError(absent.join("\nerror: "));
  const at = warnings.find(({ id }) => COMPUTED.includes(id))?.location;
  const remedy =
    'A job can\'t load code. Write the name as a string, or as a pattern: import("./mail/" + name + ".ts").';
  if (at)
    throw new BuildError(`${subject(at.file, at.line)} imports a name that the build can't resolve.\n  ${remedy}`);
}

/** @type {(message: import("esbuild").Message) => string[]} The refusal, if it is about a file of guest/node. */
function absentExport({ text, location }) {
  const file = /matching export in ".*guest\/node\/(\w+)/.exec(text);
  const name = /import "(\w+)"/i.exec(text);
  return file && name && location ? [lacks(subject(location.file, location.line), name[1], PARTS[file[1]])] : [];
}

/**
 * The text for esbuild's errors. It has one entry for each package that the project imports and that cannot work.
 * @param {typeof import("esbuild")} esbuild
 * @param {import("esbuild").BuildOptions} options
 * @param {import("esbuild").Message[]} errors
 */
export async function explainImports(esbuild, options, errors) {
  const missing = errors.flatMap((error) => {
    const name = /^(?:Could not resolve "(.+)"|No loader .* "\.node" files: (.+))$/.exec(error.text)?.slice(1).join("");
    return name && error.location ? [{ error, name, ...error.location }] : [];
  });
  // A failed build has no import graph, so this one leaves out what is missing.
  const external = ["*.node", ...missing.map(({ name }) => name).filter((name) => !name.includes("*"))];
  const graph = await esbuild.build({ ...options, external, metafile: true }).catch(() => undefined);
  const routes = routesToPackages(graph?.metafile.inputs ?? {});
  /** @type {Map<string, typeof missing>} */
  const groups = new Map();
  for (const one of missing) {
    const who = routes.get(one.file) ?? subject(one.file, one.line);
    groups.set(who, [...(groups.get(who) ?? []), one]);
  }
  const texts = errors.flatMap(absentExport);
  const others = new Set(errors.filter((error) => absentExport(error).length === 0));
  for (const [who, group] of groups) {
    const reason = reasonOf(group);
    if (!reason) continue;
    texts.push(`${who} ${reason}`);
    for (const { error } of group) others.delete(error);
  }
  const formatted = await esbuild.formatMessages([...others], { kind: "error" });
  return [...texts, ...formatted.map((text) => text.replace(/^.*?\[ERROR\] /, "").trimEnd())].join("\nerror: ");
}

/**
 * The gravest reason, or none if the missing imports are ordinary mistakes.
 * @param {{ name: string, file: string }[]} missing
 */
function reasonOf(missing) {
  const addon = missing.find(({ name, file }) => name.endsWith(".node") || hasAddon(file));
  if (addon) return `needs a native addon (in ${shortName(addon.file)}).\n  ${NO_ADDONS} ${USE_RECEIVER}`;
  const needs = missing.map(({ name, file }) => ({
    name: name.replace("node:", ""),
    file: shortName(file),
    given: name,
  }));
  const socket = needs.find(({ name }) => SOCKETS.includes(name));
  if (socket) return `needs a socket ("${socket.given}" in ${socket.file}).\n  ${NO_SOCKETS} ${USE_RECEIVER}`;

  // The user can't change the code of a package.
  const hasStandIn = (/** @type {string} */ name) => STAND_IN_ADVICE.some(([pattern]) => pattern.test(name));
  const unmet = needs.find(({ name, file, given }) => packageOf(file) && isBuiltin(given) && !hasStandIn(name));
  if (unmet) return `needs Node.js ("${unmet.given}" in ${unmet.file}).\n  ${REPLACE_PACKAGE} ${USE_RECEIVER}`;

  for (const [pattern, advice] of ADVICE) {
    const need = needs.find(({ name, given }) => isBuiltin(given) && pattern.test(name));
    if (need) return `needs Node.js ("${need.given}" in ${need.file}).\n  ${need.name.replace(/^.*$/, advice)}`;
  }
  return undefined;
}

/**
 * For each file of a package: the package by which the project's own code reaches it.
 * @param {import("esbuild").Metafile["inputs"]} inputs
 */
function routesToPackages(inputs) {
  /** @type {Map<string, string>} */
  const routes = new Map();
  for (const file of Object.keys(inputs).filter((file) => !packageOf(file))) {
    for (const { path } of inputs[file].imports) {
      if (packageOf(path)) routes.set(path, `${subject(path, 0)}, which ${shortName(file)} imports,`);
    }
  }
  // The loop also visits the entries that it adds.
  for (const [file, route] of routes) {
    for (const { path } of inputs[file]?.imports ?? []) if (!routes.has(path)) routes.set(path, route);
  }
  return routes;
}

/**
 * @param {string} file
 * @param {number} line
 */
function subject(file, line) {
  const name = packageOf(file)?.[1];
  return name ? `the package ${name}` : `${shortName(file)}:${line}`;
}

/**
 * The directory and the name of the package that has the file.
 * @param {string} file
 */
export function packageOf(file) {
  return /^.*node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(file);
}

/** @param {string} file */
function hasAddon(file) {
  const manifest = `${packageOf(file)?.[0]}/package.json`;
  if (!existsSync(manifest)) return false;
  const { gypfile, dependencies, optionalDependencies } = JSON.parse(readFileSync(manifest, "utf8"));
  return gypfile || Object.keys({ ...dependencies, ...optionalDependencies }).some((name) => ADDON_LOADER.test(name));
}
