// The cases that the client for Python is tested against too.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { fromJson } from "../src/values.js";

export const cases = fromJson(readFileSync(new URL("../../../tests/clients/cases.json", import.meta.url), "utf8"));

/** Arguments and results of a case, as they are in JavaScript. */
export function native(value, isData = false) {
  if (Array.isArray(value)) return value.map((item) => native(item, isData));
  if (typeof value !== "object" || value === null) return value;
  if ("$bytes" in value) return new Uint8Array(Buffer.from(value.$bytes, "base64"));
  if ("$time" in value) return new Date(value.$time);
  if ("$ms" in value) return value.$ms;
  if ("$repeat" in value) return value.$repeat[0].repeat(value.$repeat[1]);
  return Object.fromEntries(
    Object.entries(value).map(([key, inner]) => [
      isData ? key : key.replace(/_(.)/g, (_, letter) => letter.toUpperCase()),
      native(inner, isData || key === "payload" || key === "meta"),
    ]),
  );
}

export function call(target, name, args) {
  if (name === "enqueue_many") return target.enqueueMany(native(args.jobs));
  if (name === "enqueue") {
    const { kind, payload, ...options } = native(args);
    return target.enqueue(kind, payload, options);
  }
  const { id, ...options } = native(args);
  if (name === "cancel_with_details") return target.cancelWithDetails(id, options);
  return target[name](id, options);
}

export function assertSent(text, expected) {
  const sent = fromJson(text);
  if (expected.id === "$id") assert.match(sent.id, /^[\da-f-]{36}$/);
  assert.deepEqual(sent, expected.id === "$id" ? { ...expected, id: sent.id } : expected);
}

export async function assertRefuses(target) {
  const plain = (text) => text.toLowerCase().replaceAll("_", "");
  for (const { name, job, names } of cases.refused) {
    const hasName = (error) => plain(error.message).includes(plain(names));
    await assert.rejects(async () => call(target, "enqueue", job), hasName, name);
    const second = (error) => hasName(error) && error.message.startsWith("job 2: ");
    await assert.rejects(async () => call(target, "enqueue_many", { jobs: [{ kind: "a" }, job] }), second, name);
  }
  for (const [wrong, message] of [
    [() => target.enqueueMany({ kind: "a" }), /array of jobs/],
    [() => target.cancel(2 ** 53), /id: expected a string or an integer/],
    [() => target.cancel("x", { kind: "a b" }), /invalid name|options of cancel/],
    [() => target.cancel(""), /invalid id/],
    [() => target.cancel("x", { queue: "a b" }), /invalid name/],
    [() => target.cancel("x", { delay: 1 }), /options of cancel/],
    [() => target.reschedule("x"), /options of reschedule/],
    [() => target.reschedule("x", {}), /delay or at/],
    [() => target.reschedule("x", { delay: "40000d" }), /100 years/],
  ]) {
    await assert.rejects(async () => wrong(), message);
  }
}
