// The API and its documentation are in types/receiver.d.ts.
export { Permanent, Retry, Snooze } from "../errors.js";
export { Receiver } from "./receiver.js";
