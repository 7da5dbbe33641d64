import { read } from "at-import";
import { Client } from "client";
import { handler } from "hourhand";

const early = [process.env.OWN, Date.now()];
const built = new Date();
const client = new Client();
const { random } = Math;
const drawn = read[2];
// None of these is a read.
const [env, KeptDate, epoch] = [process.env, Date, new Date(0), performance.now()];
env.ASSIGNED = "by code";
early.push(env.ASSIGNED);

handler("kept", () => ({
  variables: [env.LATE, env.ASSIGNED, "LATE" in env, { ...env }.LATE, client.read("LATE")],
  dates: [KeptDate === Date, built.constructor === Date, epoch instanceof Date, new Date() > built],
  isNode: client.isNode,
}));
handler("random", () => [drawn, random()]);

function fail(): never {
  throw new RangeError("lost");
}

const uncaught: Record<string, (controller: AbortController) => unknown> = {
  async: () => [1, 2].map(async () => fail()),
  chain: () => Promise.resolve().then(fail),
  microtask: () => queueMicrotask(fail),
  listener: ({ signal }) => signal.addEventListener("abort", fail),
  onabort: ({ signal }) => Object.assign(signal, { onabort: fail }),
  tasks: () => new Blob([new Uint8Array(100_000)]).stream().pipeTo(new WritableStream({ close: fail })),
};
handler("uncaught", (name: string) => {
  const controller = new AbortController();
  uncaught[name](controller);
  controller.abort();
});

handler("caught", async () => {
  const late = Promise.reject(new Error("late"));
  for (let turn = 0; turn < 100; turn++) await turn;
  await late.catch(() => {});
  const controller = new AbortController();
  controller.signal.addEventListener("abort", fail);
  controller.signal.removeEventListener("abort", fail);
  const source = () => new Blob(["text"]).stream();
  const pipes = [
    source().pipeTo(new WritableStream({ write: fail })),
    new Response(source().pipeThrough(new TransformStream({ transform: fail }))).text(),
    new Response(source().pipeThrough(new TransformStream())).text(),
    new ReadableStream().pipeTo(new WritableStream(), { signal: controller.signal, preventCancel: true }),
  ];
  controller.abort();
  return Promise.all(pipes.map((pipe) => pipe.catch((error) => error.name)));
});

/** 96 bytes in the collector's own heap. */
const row = (id: number) => [id, id, id, id, id, id, id, id];
handler("objects", () => Array.from({ length: 400_000 }, (_, id) => row(id)).length);

const small = { memory: "56MiB" };
handler("garbage", small, () => {
  const recent = [];
  for (let id = 0; id < 700_000; id++) recent[id % 50_000] = row(id);
  for (let id = 0; id < 200; id++) recent[id % 2] = new Uint8Array(1 << 20);
  return recent.length;
});
handler("arguments", small, (_, job) => {
  const text = "x".repeat(1 << 20);
  for (let call = 0; call < 80; call++) job.log.trace(text);
  return "freed";
});
handler("full", small, () => {
  for (const rows = []; ;) rows.push(row(rows.length));
});
handler("large_result", small, () => Array(100).fill("x".repeat(1 << 20)));

handler("recursion", () => {
  const plain = (): number => plain() + 1;
  const native = (): string => JSON.stringify({ toJSON: native });
  return Promise.all([plain, native].map((run) => Promise.resolve().then<unknown>(run).catch(String)));
});

handler("zone", () => {
  env.TZ = "UTC";
  env.TZ = "Asia/Tokyo";
});

handler("unwarmed", async (_, job) => {
  const fault = await fetch("https://example.com/a?b").catch((error) => error.fault);
  const effects = [() => job.state.get("a"), () => job.enqueue("a"), () => job.sql("a").query`select 1`];
  const settled = await Promise.allSettled(effects.map(async (effect) => effect()));
  return [fault, settled.map(({ status }) => status), Number(setTimeout(() => {}).unref())];
});

async function inner(): Promise<string[] | undefined> {
  await new Response("").text();
  return new Error().stack?.match(/inner|outer/g)?.slice();
}
handler("callers", async function outer() {
  const first = await inner();
  await fetch("https://example.com").catch(() => {});
  return [first, await inner()];
});
