// Sends the requests of a run to its test. Outside a run, `fetch` and sockets work as always.
/** @import { Sent } from "../../build/guest/redirects.js" */
/** @import { TestOptions } from "../../types/testing.js" */
import { AsyncLocalStorage } from "node:async_hooks";
import { Socket } from "node:net";
import { failure, parseUrl, redirected } from "../../build/guest/redirects.js";
import { describe } from "../errors.js";
import { wrong } from "../values.js";

/** @typedef {{answer: TestOptions["http"], requests: Request[], admit: (effect: string) => void}} Network */

/** @type {AsyncLocalStorage<Network | undefined>} */
const current = new AsyncLocalStorage();

/** @type {<T>(network: Network, work: () => T) => T} */
export const withFetch = (network, work) => current.run(network, work);

const realFetch = globalThis.fetch;
globalThis.fetch = async (input, init) => {
  const network = current.getStore();
  if (!network) return realFetch(input, init);
  const url = parseUrl(init?.method ?? "GET", input instanceof Request ? input.url : String(input));
  const request = new Request(input, init);
  if (!request.headers.has("accept")) request.headers.set("accept", "*/*");
  /** @type {Sent} */
  let sent = { method: request.method, url, headers: [...request.headers], body: await bytesOf(request.body) };
  for (let followed = 0; ; followed++) {
    const response = await send(network, sent, request.signal);
    const next = redirected(sent, response, request.redirect, followed);
    const origin = { url: { value: sent.url.href }, redirected: { value: followed > 0 } };
    if (!next) return Object.defineProperties(response, origin);
    sent = next;
  }
};

/** @type {(body: ReadableStream | null) => Promise<Sent["body"]>} */
async function bytesOf(body) {
  return body ? new Uint8Array(await new Response(body).arrayBuffer()) : undefined;
}

/** @type {(network: Network, sent: Sent, signal?: AbortSignal) => Promise<Response>} */
async function send({ answer, requests, admit }, sent, signal) {
  signal?.throwIfAborted();
  admit("an HTTP request");
  if (!answer) throw failure(sent, "denied", "the test answers no requests: set the option http of TestHost");
  requests.push(new Request(sent.url, sent));
  const response = await new Promise((resolve, reject) => {
    signal?.addEventListener("abort", () => reject(signal.reason));
    // Outside the run, so that the test can pass a request on to a server of its own.
    const answered = current.run(undefined, async () => answer(new Request(sent.url, sent)));
    answered.then(resolve, (error) => reject(failure(sent, "connection", describe(error))));
  });
  // A copy, so that a test can answer many requests with one response.
  if (response instanceof Response) return response.clone();
  throw wrong("the option http of TestHost", "it to return a Response", response);
}

/** A relayed response is complete at once, so there is nothing to control. */
const IDLE_CONTROLLER = { abort() {}, pause() {}, resume() {} };

// A client may have taken the real `fetch` before this module was imported. That one sends through undici's dispatcher,
// which exists once a class of `fetch` has been used.
new Headers();
const dispatcher = Reflect.get(globalThis, Symbol.for("undici.globalDispatcher.2"));
if (dispatcher) {
  const dispatch = dispatcher.dispatch.bind(dispatcher);
  dispatcher.dispatch = (/** @type {any} */ options, /** @type {any} */ receiver) => {
    const network = current.getStore();
    if (!network) return dispatch(options, receiver);
    relay(network, options, receiver).catch((error) => receiver.onResponseError(IDLE_CONTROLLER, error));
    return true;
  };
}

/** @type {(network: Network, options: any, receiver: any) => Promise<void>} */
async function relay(network, { origin, path, method, headers, body }, receiver) {
  receiver.onRequestStart(IDLE_CONTROLLER);
  const sent = { method, url: new URL(origin + path), headers: [...new Headers(headers)], body: await bytesOf(body) };
  const response = await send(network, sent);
  const rawHeaders = [...response.headers].flat().map((text) => Buffer.from(text, "latin1"));
  const controller = { ...IDLE_CONTROLLER, rawHeaders };
  receiver.onResponseStart(controller, response.status, Object.fromEntries(response.headers), response.statusText);
  if (response.body) receiver.onResponseData(controller, Buffer.from(await response.arrayBuffer()));
  receiver.onResponseEnd(controller, {});
}

// A runner has no sockets, and a test must not reach a real server by accident.
const { connect } = Socket.prototype;
Socket.prototype.connect = function (/** @type {any} */ ...call) {
  if (current.getStore()) throw new Error("a handler has no sockets: use fetch, or make the client library use it");
  return connect.apply(this, call);
};
