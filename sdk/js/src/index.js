// The API and its documentation are in types/index.d.ts.
export { Decode, Permanent, Refused, Retry, Snooze, SqlError, StepFailed } from "./errors.js";
export { handler } from "./handler.js";
export { Json } from "./sql.js";
