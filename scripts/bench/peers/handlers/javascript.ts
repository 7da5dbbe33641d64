// What the example `fetch` does with the payload of the benchmark. It returns nothing, like the jobs of the peers.
import { handler, Retry } from "hourhand";

interface Ask {
  url: string;
  method: string;
  headers: [string, string][];
  body: string;
}

export const post = handler("fetch", async ([{ url, method, headers, body }]: [Ask]) => {
  const response = await fetch(url, { method, headers, body });
  await response.text();
  if (!response.ok) throw new Retry(`status ${response.status}`);
});
