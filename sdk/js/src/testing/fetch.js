// Sends the requests of a run to its test. Outside a run, `fetch` and sockets work as always.
/** @import { TestOptions } from "../../types/testing.js" */
import { AsyncLocalStorage } from "node:async_hooks";
import { Socket } from "node:net";

/** @typedef {{answer: TestOptions["http"], requests: Request[]}} Network */

const REDIRECTS_MAX = 20;

/** @type {AsyncLocalStorage<Network | undefined>} */
const current = new AsyncLocalStorage();

/** @type {<T>(network: Network, work: () => T) => T} */
export const withFetch = (network, work) => current.run(network, work);

/** @type {(reason: string, message: string, cause?: unknown) => TypeError} */
const fault = (reason, message, cause) => Object.assign(new TypeError(message, { cause }), { reason });

const realFetch = globalThis.fetch;
globalThis.fetch = async (input, init) => {
  const network = current.getStore();
  return network ? follow(network, new Request(input, init)) : realFetch(input, init);
};

/** @type {(network: Network, request: Request) => Promise<Response>} */
async function follow(network, request) {
  const { signal, redirect } = request;
  for (let redirects = 0; redirects <= REDIRECTS_MAX; redirects++) {
    const response = await send(network, request);
    const { status } = response;
    const location = [301, 302, 303, 307, 308].includes(status) && response.headers.get("location");
    if (!location || redirect === "manual") {
      return Object.defineProperties(response, { url: { value: request.url }, redirected: { value: redirects > 0 } });
    }
    if (redirect === "error") break;
    const url = new URL(location, request.url);
    const headers = new Headers(request.headers);
    const isGet = status === 303 ? request.method !== "HEAD" : status < 303 && request.method === "POST";
    if (isGet) for (const name of ["content-type", "content-length", "content-encoding"]) headers.delete(name);
    if (url.origin !== new URL(request.url).origin) for (const name of ["authorization", "cookie"]) headers.delete(name);
    const body = isGet || !request.body ? null : await request.arrayBuffer();
    request = new Request(url, { method: isGet ? "GET" : request.method, headers, body, signal });
  }
  throw fault("response", `${request.method} ${new URL(request.url).origin}: too many redirects`);
}

/** @type {(network: Network, request: Request) => Promise<Response>} */
async function send({ answer, requests }, request) {
  const { method, signal } = request;
  const { origin, protocol } = new URL(request.url);
  signal.throwIfAborted();
  if (!/^https?:$/.test(protocol)) throw fault("invalid", `${method}: expected http: or https:, got ${protocol}`);
  if (!answer) throw fault("denied", `${method} ${origin}: the test answers nothing: set the option http of TestHost`);
  requests.push(request.clone());
  // Outside the run, so that the test can pass a request on to a server of its own.
  const answered = current.run(undefined, async () => answer(request.clone()));
  const response = await new Promise((resolve, reject) => {
    signal.addEventListener("abort", () => reject(signal.reason));
    answered.then(resolve, (cause) => reject(fault("connection", `${method} ${origin}: no response`, cause)));
  });
  if (response instanceof Response) return response;
  throw new TypeError(`the option http of TestHost: expected a Response, got ${typeof response}`);
}

// A client may have taken the real `fetch` before this module was imported. That one sends through undici's dispatcher,
// which exists once a class of `fetch` has been used.
new Headers();
const dispatcher = Reflect.get(globalThis, Symbol.for("undici.globalDispatcher.1"));
if (dispatcher) {
  const dispatch = dispatcher.dispatch.bind(dispatcher);
  dispatcher.dispatch = (/** @type {any} */ options, /** @type {any} */ receiver) => {
    const network = current.getStore();
    if (!network) return dispatch(options, receiver);
    relay(network, options, receiver).catch((error) => receiver.onError(error));
    return true;
  };
}

/** @type {(network: Network, options: any, receiver: any) => Promise<void>} */
async function relay(network, { origin, path, method, headers, body }, receiver) {
  receiver.onConnect(() => {});
  const init = { method, headers, body: body && (await new Response(body).arrayBuffer()) };
  const response = await send(network, new Request(origin + path, init));
  const fields = [...response.headers].flat().map((text) => Buffer.from(text, "latin1"));
  receiver.onHeaders(response.status, fields, () => {}, response.statusText);
  receiver.onData(Buffer.from(await response.arrayBuffer()));
  receiver.onComplete([]);
}

// A runner has no sockets, and a test must not reach a real server by accident.
const { connect } = Socket.prototype;
Socket.prototype.connect = function (/** @type {any} */ ...call) {
  if (current.getStore()) throw new Error("a handler has no sockets: use fetch, or make the client library use it");
  return connect.apply(this, call);
};
