// The API and its documentation are in types/client.d.ts.
export { Refused } from "../errors.js";
export { Client } from "./client.js";
export { JobFailed, RequestError, ResultTimeout } from "./errors.js";
export { Outbox } from "./outbox.js";
