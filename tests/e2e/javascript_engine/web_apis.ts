import { handler } from "hourhand";

const LETTERS = /^\p{Lu}[\p{L} ]+$/u;
// The private key 1, whose public key is the base point of the curve.
const KEY = {
  kty: "EC",
  crv: "P-256",
  x: "axfR8uEsQkf4vOblY6RA8ncDfYEt6zOg9KE5RdiYwpY",
  y: "T-NC4v4af5uO5-tKfA-eFivOM1drMV7Oy7ZAaDe_UfU",
  ext: undefined,
};
const PRIVATE_KEY = { ...KEY, d: `${"A".repeat(42)}E` };
// Packages test features like this while they load.
const loaded = await new Response(new Request("https://example.com", { method: "POST", body: "loaded" }).body).text();

const failureOf = (request: Promise<unknown>) => request.catch((error) => error.fault ?? error.name);

handler("web_apis", async (url: string) => {
  const echo = async (body: BodyInit) => (await fetch(url, { method: "POST", body })).text();
  const silent = (signal: AbortSignal) => failureOf(fetch(`${url}silent`, { signal }));
  const form = new FormData();
  form.append("tea", "green");

  const [beside, byTimer] = [new AbortController(), new AbortController()];
  const ecdsa = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
  const signed = new Uint8Array([7]);
  const signer = await crypto.subtle.importKey("jwk", PRIVATE_KEY, ecdsa, true, ["sign"]);
  const verifier = await crypto.subtle.importKey("jwk", KEY, ecdsa, true, ["verify"]);
  console.warn("%s of", 2, { tea: 1n });
  const start = performance.now();
  return {
    loaded,
    letters: [LETTERS.test("Élan vital"), LETTERS.test("élan")],
    isSigned: await crypto.subtle.verify(ecdsa, verifier, await crypto.subtle.sign(ecdsa, signer, signed), signed),
    bodies: [await echo(new URLSearchParams({ a: "b c" })), (await echo(form)).includes("green")],
    timeout: await silent(AbortSignal.timeout(20)),
    aborted: await silent(AbortSignal.abort()),
    // The first request ends only after the second one.
    together: await Promise.all([silent(beside.signal), echo("second").finally(() => beside.abort())]),
    byTimer: await (setTimeout(() => byTimer.abort(), 20) && silent(byTimer.signal)),
    any: await silent(AbortSignal.any([AbortSignal.timeout(20)])),
    clock: [start >= 0, performance.now() > start],
  };
});

handler("late", () => {
  setTimeout(function tick() {
    throw new RangeError("from a timer");
  });
  return new Promise(() => {});
});

// The server answers /held only after /release.
handler("aborts", async (url: string) => {
  const held = (signal: AbortSignal) => failureOf(fetch(`${url}held`, { method: "POST", body: "tea", signal }));
  const late = new AbortController();
  const first = held(late.signal);
  for (let tick = 0; tick < 20; tick++) await null;
  setTimeout(() => late.abort());
  const aborted = [await first, ...(await Promise.all([1, 2].map(() => held(AbortSignal.timeout(200)))))];
  // An attempt has four connections, so the later requests need those of the aborted ones.
  const last = new AbortController();
  await fetch(`${url}release`);
  const others = [1, 2, 3].map(() => failureOf(fetch(`${url}silent`, { signal: last.signal })));
  const after = await (await fetch(url, { method: "POST", body: "after" })).text();
  last.abort();
  return [...aborted, after, ...(await Promise.all(others))];
});

handler("messages", async (url: string) => {
  const post = (body: BodyInit) => fetch(url, { method: "POST", body });
  const header = (value: string) =>
    failureOf(
      fetch(`${url}header`, { headers: { name: value } }).then(({ headers }) => [
        headers.get("got"),
        headers.get("euro"),
      ]),
    );
  const headers = async () => [
    await header("Ada"),
    await header("Zo\xc3\xab"),
    await header("€"),
    await header("a\nb"),
  ];
  const target = async () => (await fetch(`${url}moved`)).url.slice(url.length);
  const alone = [await headers(), await target()];
  const timer = setInterval(() => {}, 1_000);
  const besideTimer = [await headers(), await target()];
  // The engine reads 8 KiB at a time, so this takes more reads than a job may hold objects.
  const large = (await (await fetch(`${url}large`)).arrayBuffer()).byteLength;
  clearInterval(timer);

  const bytes = new Uint8Array(1);
  const reused = [bytes, bytes.buffer, bytes].map(async (body, at) => (await post(bytes.fill(65 + at) && body)).text());
  const response = await post("é".repeat(5_000));
  const [copy, stream] = [response.clone(), response.body as ReadableStream];
  const used = [response.bodyUsed];
  let text = "";
  for await (const piece of stream.pipeThrough(new TextDecoderStream())) text += piece;
  const moved = Response.redirect("https://example.com", 307);
  return {
    headers: [alone, besideTimer],
    large,
    reused: await Promise.all(reused),
    streamed: [text.length, text === (await copy.text())],
    used: [...used, response.bodyUsed, await failureOf(response.text())],
    statics: [response.statusText, moved.status, moved.headers.get("location"), Response.error().type],
  };
});
