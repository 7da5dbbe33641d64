import { handler, Permanent } from "hourhand";

const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const numbers = (length: number) => Array.from({ length }, (_, at) => at);
const post = async (url: string, body: unknown, signal?: AbortSignal) =>
  (await fetch(url, { method: "POST", body: String(body), signal })).text();

handler("together", async (url: string) => {
  const answers = await Promise.all(numbers(1_000).map((number) => post(url, number)));
  return answers.every((answer, at) => answer === String(at));
});

handler("beside_timers", async (url: string) => {
  for (const number of numbers(1_000)) {
    const controller = new AbortController();
    const timer = setTimeout(() => controller.abort(), 100_000);
    await post(url, number, controller.signal);
    clearTimeout(timer);
  }
  return true;
});

handler("large", async (url: string) => {
  const bodies = [65_536, 65_537, 131_072, 300_000, 0].map((length, at) => String(at).repeat(length));
  return (await Promise.all(bodies.map((body) => post(url, body)))).every((answer, at) => answer === bodies[at]);
});

handler("not_awaited", (url: string) => {
  numbers(20).forEach(async (number) => {
    await post(url, number);
    await sleep(5);
    await post(url, number);
  });
  return true;
});

// Only an abort frees a connection, and a request's own timeout waits with it.
handler("aborted", async (url: string) => {
  const controller = new AbortController();
  const silent = numbers(5).map(() => post(`${url}/silent`, "", controller.signal).catch(() => {}));
  const own = AbortSignal.timeout(20);
  const queued = post(`${url}/silent`, "", own).catch((error) => error.name);
  await sleep(50);
  const hasWaited = !own.aborted;
  controller.abort();
  await Promise.all(silent);
  return hasWaited && (await queued) === "TimeoutError" && (await post(url, "after")) === "after";
});

handler("lost_race", async (url: string) => {
  const late = new Promise((_, reject) => setTimeout(reject, 3_600_000));
  setTimeout(() => post(url, "never"), 3_600_000).unref();
  return (await Promise.race([post(url, "first"), late])) === "first";
});

// The server answers "late" only after "last" has arrived.
handler("overtaken", async (url: string) => {
  const late = post(url, "late");
  const first = await Promise.race([late, post(url, "first")]);
  const timer = await Promise.race([late, sleep(5).then(() => "timer")]);
  return [first, timer, await post(url, "last"), await late].join() === "first,timer,last,late";
});

handler("hedged", async (url: string) => {
  const controller = new AbortController();
  const urls = process.env.SWAPPED ? [url, `${url}/silent`] : [`${url}/silent`, url];
  const first = await Promise.race(urls.map((each) => post(each, "", controller.signal)));
  controller.abort();
  return first === "";
});

handler("left_interval", () => setInterval(() => {}, 5).hasRef());

handler("skipped_interval", () => {
  const interval = setInterval(() => {}, 5);
  return setTimeout(() => interval.close(), 1_000).hasRef();
});

/** Moves the clock to just before the job's deadline, without the risk of a real timeout. */
function useUpTime(deadline: Date) {
  Date.now = () => Number(deadline) - 1;
}

handler("lost_request", (url: string, job) => {
  useUpTime(job.deadline);
  return Promise.race([post(`${url}/silent`, ""), sleep(1).then(() => true)]);
});

handler("forgotten_request", (url: string, job) => {
  useUpTime(job.deadline);
  post(`${url}/silent`, "");
});

handler("stalled_body", (url: string) => {
  const init = { method: "POST", body: new ReadableStream(), duplex: "half", signal: AbortSignal.timeout(1) };
  return fetch(url, init).catch((error) => error.name === "TimeoutError");
});

// The library has these names too, except the class that refers to itself.
class Timeout extends Error {
  name = this.constructor.name;
}
class Order {
  static label = Order.name;
  id = 1;
}
async function parse() {}
const run = () => {};
handler("names", () => {
  class Job {}
  return [new Timeout().name, Order.label, parse.name, run.name, Job.name].join() === "Timeout,Order,parse,run,Job";
});

handler("too_late", (_, job) => {
  const { state } = job;
  setTimeout(() => state.set("closed", true), 3_600_000);
});

handler("never_settles", () => sleep(1).then(() => new Promise(() => {})));

handler("rejected_late", (url: string) => {
  post(url, "").then(function afterwards() {
    throw new RangeError("after the return");
  });
});

handler("failed", (url: string) => {
  post(`${url}/silent`, "");
  throw new Permanent("no such order");
});

handler("too_many", async (url: string) => {
  for (;;) await post(url, "");
});
