// The host's side of one attempt of a run, with the rules and limits of the sandbox.
/** @import { Imports } from "../../types/runtime.js" */
/** @import { TestOptions, TestStep } from "../../types/testing.js" */
/** @import { Inbox } from "./events.js" */
import { EVENT_NAME, KIB, MIB, STEP_NAME } from "../checks.js";
import { Decode, describe, Permanent, refusable } from "../errors.js";
import { fromJson, toJson, toWholeJson } from "../values.js";
import { fakeJobs, toEnqueued } from "./rules.js";

/** A broken rule or limit, which no step catches. */
export class Broken extends Permanent {}
/** Thrown in place of the trap that ends an attempt after a new step. */
export const STORED = Symbol();

/** @type {(holds: unknown, rule: string) => void} */
export function demand(holds, rule) {
  if (!holds) throw new Broken(rule);
}
/** @type {(what: string, count: number, max: number) => void} */
const atMost = (what, count, max) => demand(count <= max, `${count} ${what}: expected at most ${max}`);

const WAIT_NAMES_MAX = 20;

/**
 * @typedef {object} History The part of a run that lasts from attempt to attempt.
 * @property {TestStep[]} done
 * @property {Map<TestStep, unknown>} errors The thrown value of each failed step.
 * @property {Inbox} inbox
 * @typedef {Imports["steps"] & { catching?: TestStep, handOver(): boolean }} FakeSteps
 */

/** @type {(history: History, options: TestOptions, isDeclared: unknown) => FakeSteps} */
export function fakeSteps({ done, errors, inbox }, { id = "test", attempt = 1, meta = {}, children }, isDeclared) {
  const left = [...done];
  /** @type {TestStep} */
  let open;
  /** @type {unknown} */
  let lastError;
  let hasHandedOver = false;

  /** @type {(kind: TestStep["kind"] | "change", name: string) => void} */
  const checkCall = (kind, name) => {
    const [isName, expected] = kind === "wait" ? EVENT_NAME : STEP_NAME;
    demand(isDeclared, "this handler has no steps: set steps to true in its declaration");
    demand(isName(name), `invalid name "${name}": expected ${expected}`);
    demand(!open, `${kind} "${name}" began inside another step. Steps run one at a time: don't nest them`);
  };
  /** @type {(kind: TestStep["kind"], name: string, ms?: bigint) => TestStep | undefined} Opens a step that is new. */
  const find = (kind, name, ms) => {
    checkCall(kind, name);
    demand(!hasHandedOver, `${kind} "${name}" began, but the run has handed over: return after that enqueue`);

    const at = left.findIndex((step) => step.kind === kind && step.name === name);
    if (at >= 0) return left.splice(at, 1)[0];
    atMost("steps in a run", done.length + 1, 1_000);
    open = { kind, name, ...(ms !== undefined && { waitMs: Number(ms) }) };
  };
  /** @type {(end: Partial<TestStep>) => never} */
  const store = (end) => {
    atMost("bytes of steps in a run", Buffer.byteLength(toJson([...done, Object.assign(open, end)])), MIB);
    done.push(open);
    throw STORED;
  };
  /** @type {(json: string, bytesMax?: number) => unknown} */
  const read = (json, bytesMax = 60 * KIB) => {
    atMost("bytes in a value", Buffer.byteLength(json), bytesMax);
    try {
      return fromJson(json);
    } catch {
      throw new Broken(`the value is not JSON: ${json}`);
    }
  };
  const earlier = () => done.filter(({ kind, name }) => kind === open.kind && name === open.name);
  return {
    begin(name, catches) {
      const step = find("step", name);
      lastError = step && errors.get(step);
      if (step) return { tag: "error" in step ? "failed" : "value", val: step.error ?? toJson(step.value) };
      if (catches) this.catching = open;
      return { tag: "run", val: `${encodeURIComponent(`${id}-${name}`)}-${earlier().length}` };
    },
    caught() {
      if (lastError instanceof Permanent) return ["permanent", attempt === 1];
      return [lastError instanceof Decode ? "decode" : "error", false];
    },
    changed(name) {
      checkCall("change", name);
      return true;
    },
    /** Returns false if the run has handed over already. */
    handOver() {
      if (hasHandedOver) return false;
      hasHandedOver = true;
      return true;
    },
    end: (json) => store({ value: read(json, 256 * KIB) }),
    fail: ({ val }) => demand(false, String(val)),
    sleep: (name, ms) => void (find("sleep", name, ms) ?? store({})),
    wait(name, ms) {
      const step = find("wait", name, ms);
      if (step) return step.error ? undefined : toJson(step.value);

      const event = inbox.take([name]);
      return store(event ? { value: read(toWholeJson(event.payload)) } : { error: "timed out" });
    },
    waitAny(names, ms) {
      const count = names.length;
      demand(count >= 1 && count <= WAIT_NAMES_MAX, `a wait for ${count} names: expected 1 to ${WAIT_NAMES_MAX}`);
      for (const name of names) checkCall("wait", name);

      const step = find("wait", names[0], ms);
      if (step) return step.error ? undefined : [step.event ?? step.name, toJson(step.value)];

      const event = inbox.take(names);
      return store(event ? { event: event.name, value: read(toWholeJson(event.payload)) } : { error: "timed out" });
    },
    call(name, given, ms) {
      const step = find("call", name, ms);
      if (step) return toJson(step.value);
      atMost("children", given.length, 100);
      demand(children || given.length === 0, `call "${name}": set the option children of TestHost`);
      const { enqueue } = fakeJobs([], meta);
      const value = given.map((job) => {
        const child = toEnqueued({ ...job, queue: job.queue ?? job.kind, id: refusable(() => enqueue(job)) });
        try {
          return { result: read(toWholeJson(children?.(child) ?? null)) };
        } catch (/** @type {any} */ error) {
          if (error?.name === "AssertionError" || error?.matcherResult) throw error;
          return { error: `dead: ${describe(error)}` };
        }
      });
      return store({ value });
    },
  };
}
