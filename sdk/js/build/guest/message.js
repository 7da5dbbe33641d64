// `Request` and `Response`. The engine's own classes hold handles of the runner, which are slow to make and cannot be
// part of a snapshot. Common paths avoid iterators and callbacks, which are slow in the engine.
/** @typedef {[string, string][]} Fields Names are in lower case. */
/** @typedef {string | Uint8Array<ArrayBuffer> | Blob | ReadableStream<Uint8Array<ArrayBuffer>> | null} Source */
import { wrong } from "../../src/values.js";
import { streamOfPieces, withBufferMethods } from "./downloads.js";
import { tracePromises } from "./internals.js";
import { REDIRECT_STATUSES } from "./redirects.js";
import { caller } from "./stack.js";

const EngineResponse = globalThis.Response;
export const encoder = new TextEncoder();
const decoder = new TextDecoder();
export const WITHOUT_BODY = [204, 205, 304];
const REDIRECT_MODES = ["follow", "manual", "error"];
const FORBIDDEN_METHODS = ["CONNECT", "TRACE", "TRACK"];
const TOKEN = /^[\w!#$%&'*+.^`|~-]+$/;
const FIELD_VALUE = /^[^\0\r\n\u0100-\uffff]*$/;
/** The third argument of both constructors, for `fetch`: it and the runner have their own checks. */
export const UNCHECKED = Symbol();

/** @type {(message: Message) => Fields} */
export let fieldsOf;
/** @type {(message: Message) => Uint8Array<ArrayBuffer> | Promise<Uint8Array<ArrayBuffer>> | undefined} */
export let takeBody;
/** @type {(message: Message) => boolean} */
let hasBody;

class Message {
  /**
   * One field for all, because each costs the engine a call.
   * @type {{ source: Source, fields: Fields | (() => Fields), headers?: Headers, stream?: ReadableStream<Uint8Array> }}
   */
  #own;

  /**
   * @param {unknown} body Another message lends its body.
   * @param {HeadersInit | (() => Fields) | undefined} headers A function is called at the first use. Only `fetch`
   * passes one, with a body that needs no copy.
   */
  constructor(body, headers) {
    const fields = typeof headers === "function" ? headers : toFields(headers);
    this.#own = { source: null, fields };
    this.bodyUsed = false;
    if (body === null || body === undefined) return;
    /** @type {string | null} */
    let type = null;
    if (typeof body === "string") {
      this.#own.source = body;
      type = "text/plain;charset=UTF-8";
    } else if (ArrayBuffer.isView(body)) {
      const bytes = new Uint8Array(/** @type {ArrayBuffer} */ (body.buffer), body.byteOffset, body.byteLength);
      this.#own.source = typeof fields === "function" ? bytes : bytes.slice();
    } else if (body instanceof Message) {
      this.#own.source = body.#copy();
    } else if (body instanceof ArrayBuffer) {
      this.#own.source = new Uint8Array(body.slice(0));
    } else if (body instanceof Blob) {
      [this.#own.source, type] = [body, body.type];
    } else if (body instanceof ReadableStream) {
      this.#own.source = body;
    } else if (body instanceof FormData) {
      const encoded = new EngineResponse(body);
      [this.#own.source, type] = [encoded.body, encoded.headers.get("content-type")];
    } else {
      this.#own.source = String(body);
      type = `${body instanceof URLSearchParams ? "application/x-www-form-urlencoded" : "text/plain"};charset=UTF-8`;
    }
    if (!type || typeof fields === "function") return;
    for (let at = 0; at < fields.length; at++) if (fields[at][0] === "content-type") return;
    fields.push(["content-type", type]);
  }

  static {
    hasBody = (message) => message.#own.source !== null;
    fieldsOf = (message) => {
      if (message.#own.headers) return toFields(message.#own.headers);
      return typeof message.#own.fields === "function" ? message.#own.fields() : message.#own.fields;
    };
    takeBody = (message) => {
      const source = message.#own.source;
      if (source === null) return undefined;
      if (message.bodyUsed) throw new TypeError("the body has been read already");
      message.bodyUsed = true;
      if (typeof source === "string") return encoder.encode(source);
      return source instanceof Uint8Array ? source : readAll(source instanceof Blob ? source.stream() : source);
    };
  }

  #copy() {
    if (this.bodyUsed) throw new TypeError("the body has been read already");
    if (!(this.#own.source instanceof ReadableStream)) return this.#own.source;
    const [kept, copy] = this.#own.source.tee();
    this.#own.source = kept;
    return copy;
  }

  get headers() {
    this.#own.headers ??= new Headers(fieldsOf(this));
    return this.#own.headers;
  }

  get body() {
    if (this.#own.source === null) return null;
    if (this.#own.stream) return this.#own.stream;

    const isForPackage = isCalledByPackage();
    /** @type {ReadableStreamDefaultReader<Uint8Array> | undefined} */
    let reader;
    const open = () => {
      if (this.bodyUsed) throw new TypeError("the body has been read already");
      this.bodyUsed = true;
      const source = this.#own.source ?? "";
      if (source instanceof Uint8Array) return streamOfPieces(source).getReader();
      return (source instanceof ReadableStream ? source : new Blob([source]).stream()).getReader();
    };
    this.#own.stream = new ReadableStream(
      {
        async pull(controller) {
          reader ??= open();
          const { done, value } = await reader.read();
          if (done) controller.close();
          else if (isForPackage && value?.constructor === Uint8Array) controller.enqueue(withBufferMethods(value));
          else controller.enqueue(value);
        },
        cancel: () => {
          this.bodyUsed = true;
        },
      },
      // Nothing is read before somebody asks for it.
      { highWaterMark: 0 },
    );
    return this.#own.stream;
  }

  async bytes() {
    return new Uint8Array((await takeBody(this)) ?? []);
  }

  async arrayBuffer() {
    const isForPackage = isCalledByPackage();
    const { buffer } = await this.bytes();
    return isForPackage ? withBufferMethods(buffer) : buffer;
  }

  text() {
    return readText(this, String);
  }

  json() {
    return readText(this, JSON.parse);
  }

  async blob() {
    return new Blob([await this.bytes()], { type: this.headers.get("content-type") ?? "" });
  }

  async formData() {
    return new EngineResponse(await this.bytes(), { headers: this.headers }).formData();
  }
}

export class Request extends Message {
  /**
   * @param {unknown} input
   * @param {RequestInit | null} [init]
   * @param {symbol} [mode]
   */
  constructor(input, init, mode) {
    const from = input instanceof Request ? input : undefined;
    super(init?.body ?? (init instanceof Request ? init : from), init?.headers ?? (from && fieldsOf(from)));
    /** @type {string} */
    this.url = from ? from.url : String(input);
    /** @type {string} */
    this.method = (init?.method ?? from?.method ?? "GET").toUpperCase();
    /** @type {RequestRedirect} */
    this.redirect = init?.redirect ?? from?.redirect ?? "follow";
    /** @type {AbortSignal | null | undefined} */
    this.givenSignal = init?.signal === undefined ? from?.givenSignal : init.signal;
    if (mode === UNCHECKED) return;
    const url = URL.parse(this.url);
    // The error leaves out the URL, which can contain a secret.
    if (!url || url.username || url.password) {
      throw new TypeError("the URL of a Request: expected an absolute URL, without user and password");
    }
    this.url = url.href;
    checkRequest(this);
  }

  get signal() {
    this.givenSignal ??= new AbortController().signal;
    return this.givenSignal;
  }

  clone() {
    return new Request(this);
  }

  get [Symbol.toStringTag]() {
    return "Request";
  }
}

export class Response extends Message {
  /**
   * @param {unknown} [body]
   * @param {{ status?: number, statusText?: string, headers?: HeadersInit | (() => Fields) }} [init]
   * @param {symbol} [mode]
   */
  constructor(body, init, mode) {
    super(body, init?.headers);
    this.url = "";
    this.redirected = false;
    this.type = "default";
    this.status = init?.status ?? 200;
    this.statusText = init?.statusText ?? "";
    if (mode === UNCHECKED) return;
    this.status = Math.trunc(this.status);
    this.statusText = String(this.statusText);
    checkResponse(this);
  }

  /**
   * @param {unknown} value
   * @param {ResponseInit} [init]
   */
  static json(value, init) {
    const text = JSON.stringify(value);
    if (text === undefined) throw wrong("Response.json", "a JSON value", value);
    return new Response(new Blob([text], { type: "application/json" }), init);
  }

  /** @param {string | URL} url */
  static redirect(url, status = 302) {
    if (!REDIRECT_STATUSES.includes(Number(status))) {
      throw new RangeError(`the status of a redirect: expected ${REDIRECT_STATUSES.join(", ")}, got ${status}`);
    }
    return new Response(null, { status, headers: { location: new URL(url).href } });
  }

  static error() {
    return Object.assign(new Response(null, { status: 0 }, UNCHECKED), { type: "error" });
  }

  get ok() {
    return this.status >= 200 && this.status < 300;
  }

  clone() {
    return Object.assign(new Response(this, this, UNCHECKED), this);
  }

  get [Symbol.toStringTag]() {
    return "Response";
  }
}

/** The project's own code gets plain bytes from `fetch`, as in Node.js. */
function isCalledByPackage() {
  return caller()?.isOwn === false;
}

/** @param {Request} request */
function checkRequest(request) {
  const { method, redirect, givenSignal: signal } = request;
  if (!TOKEN.test(method) || FORBIDDEN_METHODS.includes(method)) throw wrong("method", "one such as POST", method);
  if (hasBody(request) && (method === "GET" || method === "HEAD")) {
    throw new TypeError(`expected no body with the method ${method}: set the option method`);
  }
  if (!REDIRECT_MODES.includes(redirect)) throw wrong("redirect", `one of ${REDIRECT_MODES.join(", ")}`, redirect);
  if (signal && typeof signal.aborted !== "boolean") throw wrong("signal", "an AbortSignal", signal);
  checkFields(request);
}

/** @param {Response} response */
function checkResponse(response) {
  const { status, statusText } = response;
  if (!(status >= 200 && status <= 599)) throw new RangeError(`status: expected 200 to 599, got ${status}`);
  if (hasBody(response) && WITHOUT_BODY.includes(status)) {
    throw new TypeError(`expected no body with the status ${status}: pass null`);
  }
  if (!FIELD_VALUE.test(statusText)) throw wrong("statusText", "one line of Latin-1", statusText);
  checkFields(response);
}

/** @param {Message} message */
function checkFields(message) {
  for (const [name, value] of fieldsOf(message)) {
    if (!TOKEN.test(name)) throw wrong("the name of a header", "one such as x-request-id", name);
    if (!FIELD_VALUE.test(value)) throw new TypeError(`the header ${name}: expected one line of Latin-1`);
  }
}

/**
 * @param {HeadersInit | undefined} headers
 * @returns {Fields}
 */
function toFields(headers) {
  if (!headers) return [];
  const pairs = Array.isArray(headers) ? headers : Symbol.iterator in headers ? [...headers] : Object.entries(headers);
  /** @type {Fields} */
  const fields = [];
  for (let at = 0; at < pairs.length; at++) fields[at] = [pairs[at][0].toLowerCase(), `${pairs[at][1]}`.trim()];
  return fields;
}

/** @type {<T>(message: Message, convert: (text: string) => T) => Promise<T>} */
function readText(message, convert) {
  try {
    const body = takeBody(message);
    if (body instanceof Promise) return (async () => convert(decoder.decode(await body)))();
    const value = convert(decoder.decode(body));
    tracePromises(false);
    return Promise.resolve(value);
  } catch (error) {
    return Promise.reject(error);
  } finally {
    tracePromises(true);
  }
}

/** @param {ReadableStream<Uint8Array>} stream */
async function readAll(stream) {
  const [reader, pieces] = [stream.getReader(), /** @type {Uint8Array[]} */ ([])];
  for (let next = await reader.read(); !next.done; next = await reader.read()) pieces.push(next.value);
  return join(pieces);
}

/** @param {Uint8Array[]} pieces */
export function join(pieces) {
  const whole = new Uint8Array(pieces.reduce((sum, piece) => sum + piece.length, 0));
  let at = 0;
  for (const piece of pieces) {
    whole.set(piece, at);
    at += piece.length;
  }
  return whole;
}
