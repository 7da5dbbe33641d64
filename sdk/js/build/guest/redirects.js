// The rules of `fetch` for redirects and errors. This file also runs on Node.js.
/** @typedef {"denied" | "invalid" | "limit" | "timed-out" | "connection" | "response"} Fault */
/**
 * @typedef {object} Sent
 * @property {string} method
 * @property {URL} url
 * @property {[string, string][]} headers Names are in lower case.
 * @property {Uint8Array<ArrayBuffer> | undefined} body
 */

/** Without the proxy of standard.js. */
const { URL } = globalThis;
const REDIRECTS_MAX = 20;
export const REDIRECT_STATUSES = [301, 302, 303, 307, 308];
/** Header fields that are for one origin alone. */
const PRIVATE = ["authorization", "cookie", "proxy-authorization"];

/**
 * The error of a request without a response. It names the origin only, because a path can contain a secret.
 * @param {{ method: string, url: { origin: string } }} sent
 * @param {Fault} fault
 * @param {string} why
 */
export function failure({ method, url }, fault, why) {
  return Object.assign(new TypeError(`fetch failed: ${method} ${url.origin}: ${why}`), { fault });
}

/**
 * @param {string} method
 * @param {string} text
 * @param {URL} [base] The URL that redirects to `text`.
 */
export function parseUrl(method, text, base) {
  let url;
  try {
    url = base ? new URL(text, base.href) : new URL(text);
  } catch {}
  if (url && (url.protocol === "https:" || url.protocol === "http:") && !url.username && !url.password) return url;
  const why = "expected a URL that begins with https:// or http://, without user and password";
  throw failure({ method, url: base ?? { origin: "(invalid URL)" } }, "invalid", why);
}

/**
 * The request that a response asks for, or `undefined` if the response is the final one.
 * @param {Sent} sent
 * @param {{ status: number, headers: Headers }} response
 * @param {RequestRedirect} mode
 * @param {number} followed The number of redirects so far.
 * @returns {Sent | undefined}
 */
export function redirected(sent, response, mode, followed) {
  const { status } = response;
  const location = mode !== "manual" && REDIRECT_STATUSES.includes(status) ? response.headers.get("location") : null;
  if (location === null) return undefined;
  if (mode === "error") throw failure(sent, "response", 'a redirect, and the option redirect is "error"');
  if (followed === REDIRECTS_MAX) throw failure(sent, "response", `more than ${REDIRECTS_MAX} redirects`);
  // A header has a character for each byte, and `URL` would encode each of them as UTF-8 once more.
  const url = parseUrl(sent.method, location.replace(/[\x80-\xff]/g, escape), sent.url);
  const headers = sent.headers.filter(([name]) => url.origin === sent.url.origin || !PRIVATE.includes(name));
  const becomesGet = status === 303 ? sent.method !== "HEAD" : status < 303 && sent.method === "POST";
  if (!becomesGet) return { ...sent, url, headers };
  return { method: "GET", url, headers: headers.filter(([name]) => !name.startsWith("content-")), body: undefined };
}
