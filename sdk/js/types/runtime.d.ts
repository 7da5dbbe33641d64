// The interface between the library and the engine. Names and values are those of the bindings of wit/job.wit.
import type { Job, Level, Priority, Refusal } from "./index.js";

/** Sets the imports that `run` uses. */
export function connect(imports: Imports): void;
/** The section `hourhand.handlers`: a line of JSON for each handler. Throws if there is none, or a kind has two. */
export function declarations(): string;
/** Runs a job with the handler of its kind. Rejects with a `WitFailure`. `trace` is on while it calls the handler. */
export function run(job: WitJob, steps?: Stepper, trace?: (isOn: boolean) => void): Promise<Uint8Array>;
export type Stepper = Pick<Job, "step" | "sleep" | "waitFor" | "call" | "changed"> & { key: string | undefined };

/** A function that returns a `result` throws an error whose `payload` is the error case. */
export interface Imports {
  host: {
    log(level: Level, message: string): void;
    progress(percent: number, message: string): void;
    isCancelled(): boolean;
    secret(name: string): string;
  };
  jobs: { enqueue(job: WitNewJob): string };
  state: {
    get(key: string): Uint8Array | undefined;
    set(key: string, value: Uint8Array): void;
    delete(key: string): void;
    increment(key: string, by: bigint): bigint;
  };
  sql: {
    run(database: string, statement: string, parameters: WitValue[]): WitRows;
    /** `TestHost` shows long integers and the elements of lists as texts. */
    showsNumbersAsText?: boolean;
  };
  steps: {
    begin(name: string, catches: boolean): { tag: "run" | "value" | "failed"; val: string };
    end(value: string): never;
    fail(why: WitFailure): void;
    sleep(name: string, ms: bigint): void;
    wait(name: string, timeoutMs: bigint): string | undefined;
    waitAny(names: string[], timeoutMs: bigint): [name: string, value: string] | undefined;
    changed(name: string): boolean;
    caught(): [reason: string, refused: boolean];
    call(name: string, children: WitNewJob[], timeoutMs: bigint): string;
  };
}

export interface WitJob {
  id: string;
  kind: string;
  queue: string;
  attempt: number;
  maxAttempts: number;
  enqueuedAt: bigint;
  dueAt: bigint;
  deadline: bigint;
  meta: [string, string][];
  facts: [string, string][];
  payload: Uint8Array;
}

export type WitFailure =
  | { tag: "retry"; val: { message: string; afterMs: bigint | undefined } }
  | { tag: "permanent" | "decode"; val: string }
  | { tag: "snooze"; val: bigint };

export interface WitRefusal {
  tag: Refusal;
  val: string;
}

export interface WitNewJob {
  kind: string;
  queue: string | undefined;
  id: string | undefined;
  priority: Priority;
  due: { tag: "in" | "at"; val: bigint };
  maxAttempts: number | undefined;
  timeoutMs: bigint | undefined;
  meta: [string, string][];
  payload: Uint8Array;
}

export type WitValue =
  | { tag: "null"; val?: undefined }
  | { tag: "boolean"; val: boolean }
  | { tag: "integer"; val: bigint }
  | { tag: "real"; val: number }
  | { tag: "text" | "json"; val: string }
  | { tag: "bytes"; val: Uint8Array }
  | { tag: "texts"; val: (string | undefined)[] };

export interface WitRows {
  columns: [string, string][];
  values: WitValue[];
  changed: bigint;
  lastId: bigint | undefined;
}

export type WitSqlError =
  | { tag: "refused"; val: WitRefusal }
  | { tag: "failed"; val: { sqlstate: string; code: number; message: string; constraintName: string | undefined } };
