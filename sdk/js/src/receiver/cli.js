#!/usr/bin/env node
// Serves the receiver that a module exports, on a port of its own.
import { existsSync } from "node:fs";
import { createServer } from "node:http";
import { pathToFileURL } from "node:url";
import { DAY_MS } from "../settings.js";
import { guardEventLoop } from "./guard.js";

/** How long clients get to read the last answers, and the application's signal listeners to finish. */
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

let lastDeadline = 0;
const server = createServer(({ headers }) => {
  lastDeadline = Math.max(lastDeadline, Number(headers["hourhand-deadline"]) || Date.now() + 30_000);
});
try {
  server.on("request", found[0].listener);
  await new Promise((resolve, reject) => server.once("error", reject).listen(Number(port), host, () => resolve(null)));
} catch (/** @type {any} */ error) {
  exit(`error: ${error.message}${error.code ? ": choose another address with --listen" : ""}`);
}
const events = /** @type {any} */ (process);
const emit = events.emit.bind(process);
const stopped = new Promise((stop) => {
  // Holds a signal back from the application's listeners, which may exit. A second one doesn't wait.
  const signals = ["SIGTERM", "SIGINT"];
  let count = 0;
  events.emit = (/** @type {string} */ name, /** @type {unknown[]} */ ...rest) => {
    if (!signals.includes(name)) return emit(name, ...rest);
    return ++count === 1 ? stop(name) : exit(`stopped at once by ${name}`);
  };
  for (const signal of signals) {
    // Node.js binds `emit` when a signal gets its first listener.
    const own = events.rawListeners(signal);
    events.removeAllListeners(signal);
    for (const listener of [() => {}, ...own]) events.on(signal, listener);
  }
  const exitWithOne = () => process.once("exit", () => Object.assign(process, { exitCode: 1 }));

  const hardLimitMs = found[0][Symbol.for("hourhand.supervise")]?.(() => {
    console.error("the receiver exits, because a function has passed the hard limit: have a supervisor restart it");
    exitWithOne();
    stop("SIGTERM");
  });
  if (hardLimitMs) guardEventLoop(hardLimitMs);

  // A closed pipe must not raise the next error while one is logged.
  process.stderr.on("error", () => {});
  // An unhandled rejection arrives here too. The job that caused the error may never end.
  process.on("uncaughtException", (error) => {
    console.error("hourhand: unhandled error:", error);
    if (events.listenerCount("uncaughtException") > 1) return;
    exitWithOne();
    const leftMs = Math.min(Math.max(lastDeadline - Date.now(), 0), DAY_MS);
    setTimeout(exit, leftMs + LINGER_MS, "stopped after the last deadline of the running jobs");
    stop("SIGTERM");
  });
});
console.error(`receiving jobs at http://${host.includes(":") ? `[${host}]` : host}:${Object(server.address()).port}`);
const signal = await stopped;
console.error("the receiver stops after its running jobs");
const closed = new Promise((resolve) => server.close(resolve));
await found[0].close();
await Promise.race([closed, new Promise((resolve) => setTimeout(resolve, LINGER_MS))]);
// The application's connection pools would keep the process alive.
setTimeout(process.exit, events.listenerCount(signal) > 1 ? LINGER_MS : 0);
emit(signal, signal);
