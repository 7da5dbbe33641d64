#!/usr/bin/env node
// Serves the receiver that a module exports, on a port of its own.
import { existsSync } from "node:fs";
import { createServer } from "node:http";
import { pathToFileURL } from "node:url";

/** How long clients get to read the last answers. */
const LINGER_MS = 5_000;

/** @type {(message: string, code?: number) => never} */
function exit(message, code = 1) {
  console.error(message);
  process.exit(code);
}

const [file = "-", ...rest] = process.argv.slice(2);
const [, host, port] = /^--listen[ =]\[?(\S+?)\]?:(\d+)$/.exec(rest.join(" ") || "--listen 127.0.0.1:7677") ?? [];
const usage = "usage: hourhand-receiver FILE [--listen 127.0.0.1:7677]\nServes the Receiver that FILE exports.";
if (file.startsWith("-") || !port) exit(usage, file === "--help" ? 0 : 2);
if (!existsSync(file)) exit(`error: expected a module's file, got ${file}, which doesn't exist`);

const exported = await import(pathToFileURL(file).href);
// The exports of CommonJS are the keys of `default`.
const values = new Set([...Object.values(exported), ...Object.values(exported.default ?? {})]);
// Not `instanceof`: a bundle, or a loader such as tsx, has its own copy of the class.
const found = [...values].filter((value) => value?.[Symbol.toStringTag] === "hourhand.Receiver");
if (found.length !== 1) exit(`error: expected that ${file} exports one Receiver, got ${found.length}`);

const server = createServer();
try {
  server.on("request", found[0].listener);
  await new Promise((resolve, reject) => server.once("error", reject).listen(Number(port), host, () => resolve(null)));
} catch (/** @type {any} */ error) {
  exit(`error: ${error.message}${error.code ? ": choose another address with --listen" : ""}`);
}
const stopped = new Promise((resolve) => process.once("SIGTERM", resolve).once("SIGINT", resolve));
console.error(`receiving jobs at http://${host.includes(":") ? `[${host}]` : host}:${Object(server.address()).port}`);
await stopped;
console.error("the receiver stops after its running jobs");
const closed = new Promise((resolve) => server.close(resolve));
await found[0].close();
await Promise.race([closed, new Promise((resolve) => setTimeout(resolve, LINGER_MS))]);
// The application's connection pools would keep the process alive.
process.exit(0);
