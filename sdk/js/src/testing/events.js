// The events that a test gives to one run. Each is read once.
/** @import { TestEvent, TestOptions } from "../../types/testing.js" */
import { checkKeys, toText } from "../values.js";

export class Inbox {
  /** @type {(TestEvent | null)[]} Events after a `null` arrive only after a timeout. */
  #unread;
  /** @type {string[][]} The names of each wait that has timed out. */
  #timedOut = [];

  /** @param {TestOptions["events"]} events */
  constructor(events = []) {
    if (Array.isArray(events)) this.#unread = events.map(checkedEntry);
    else this.#unread = Object.entries(events).map(([name, payload]) => ({ name, payload }));
  }

  /** @type {(names: string[]) => TestEvent | undefined} The oldest event of these names, or none for a timeout. */
  take(names) {
    for (const [index, event] of this.#unread.entries()) {
      if (event === null) {
        this.#unread.splice(index, 1);
        break;
      }
      if (!names.includes(event.name)) continue;

      const payload = this.#payloadOf(event);
      if (payload === undefined) continue;

      this.#unread.splice(index, 1);
      return { name: event.name, payload: payload ?? true };
    }

    this.#timedOut.push(names);
    return undefined;
  }

  /** @type {(event: TestEvent) => unknown} Returns undefined if the event has not arrived. */
  #payloadOf({ name, payload }) {
    if (typeof payload !== "function") return payload;

    const timeouts = this.#timedOut.filter((names) => names.includes(name));
    return payload(timeouts.length);
  }
}

/** @type {(entry: TestEvent | null) => TestEvent | null} */
function checkedEntry(entry) {
  if (entry === null) return null;

  checkKeys("an event of TestHost", entry, ["name", "payload"]);
  return { name: toText(entry.name, "the name of an event"), payload: entry.payload ?? null };
}
