// Errors that nobody catches. The engine rejects a promise for one in `queueMicrotask`, and drops one in a listener.
import { rejected } from "./internals.js";

/** @returns {Promise<unknown> | undefined} The first rejected promise that has no handler now. */
export function unhandled() {
  return rejected.size > 0 ? rejected.values().next().value : undefined;
}

/** @type {WeakMap<object, EventListener>} */
const wrappers = new WeakMap();

/** @type {(listener: any) => any} */
function rejecting(listener) {
  if (Object(listener) !== listener) return listener;
  if (!wrappers.has(listener)) {
    wrappers.set(listener, async (event) => {
      if (typeof listener === "function") listener.call(event.currentTarget, event);
      else listener.handleEvent(event);
    });
  }
  return wrappers.get(listener);
}

for (const name of /** @type {const} */ (["addEventListener", "removeEventListener"])) {
  const native = EventTarget.prototype[name];
  EventTarget.prototype[name] = function (type, listener, options) {
    native.call(this, type, rejecting(listener), options);
  };
}

/** @type {WeakMap<AbortSignal, unknown>} */
const onAbort = new WeakMap();
Object.defineProperty(AbortSignal.prototype, "onabort", {
  get() {
    return onAbort.get(this) ?? null;
  },
  set(listener) {
    if (!onAbort.has(this)) this.addEventListener("abort", (/** @type {Event} */ event) => this.onabort?.(event));
    onAbort.set(this, listener);
  },
});
