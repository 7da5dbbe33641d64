// HTTP. The echo server answers with { method, path, headers, body }, but for /status/N, /redirect, /gzip, /bytes and /slow.
// biome-ignore-all lint: the programs keep the habits of ordinary code.
export async function getJson(echo: string): Promise<unknown> {
  const response = await fetch(`${echo}/items?${new URLSearchParams({ q: "é x" })}`);
  const { method, path } = await response.json();
  return [response.ok, response.status, response.statusText, response.headers.get("Content-Type"), method, path];
}

export async function postJson(echo: string): Promise<unknown> {
  const headers = { "Content-Type": "application/json", Authorization: "Bearer t" };
  const seen = await (await fetch(echo, { method: "POST", headers, body: JSON.stringify({ name: "Zoë" }) })).json();
  return [seen.body, seen.headers.authorization, seen.headers["content-length"]];
}

export async function postForm(echo: string): Promise<unknown> {
  const seen = await (
    await fetch(new URL("/token", echo), { method: "post", body: new URLSearchParams({ scope: "a b" }) })
  ).json();
  return [seen.method, seen.body, seen.headers["content-type"]];
}

export async function upload(echo: string): Promise<unknown> {
  const body = new FormData();
  body.append("title", "Report");
  body.append("file", new Blob(["a,b"], { type: "text/csv" }), "r.csv");
  const seen = await (await fetch(echo, { method: "POST", body })).json();
  return seen.body.replaceAll(seen.headers["content-type"].split("boundary=")[1], "B").trim();
}

export async function statuses(echo: string): Promise<unknown> {
  return Promise.all(
    [204, 404, 429, 503].map(async (status) => {
      const response = await fetch(`${echo}/status/${status}`);
      return [response.ok, response.statusText, await response.text()];
    }),
  );
}

export async function redirects(echo: string): Promise<unknown> {
  const followed = await fetch(`${echo}/redirect`);
  const manual = await fetch(`${echo}/redirect`, { redirect: "manual" });
  return [followed.redirected, new URL(followed.url).pathname, manual.status, manual.headers.get("location")];
}

export async function compressedAnswer(echo: string): Promise<unknown> {
  return (await fetch(`${echo}/gzip`)).text();
}

export async function download(echo: string): Promise<unknown> {
  return [...new Uint8Array(await (await fetch(`${echo}/bytes`)).arrayBuffer())];
}

export async function streamDownload(echo: string): Promise<unknown> {
  let size = 0;
  for await (const chunk of (await fetch(`${echo}/bytes`)).body!) size += chunk.length;
  return size;
}

export async function requestTimeout(echo: string): Promise<unknown> {
  return fetch(`${echo}/slow`, { signal: AbortSignal.timeout(50) }).then(
    (response) => response.status,
    (error) => error.name,
  );
}

export async function requestObject(echo: string): Promise<unknown> {
  const headers = new Headers([["X-Tag", "a"]]);
  headers.append("x-tag", "b");
  const response = await fetch(new Request(echo, { method: "PUT", headers, body: "text" }));
  const seen = await response.clone().json();
  return [seen.headers["x-tag"], seen.headers["content-type"], seen.headers.accept, response.bodyUsed];
}

export async function cookies(echo: string): Promise<unknown> {
  const response = await fetch(echo, { method: "HEAD" });
  return [response.headers.getSetCookie(), await response.text()];
}
