// Fails a job that makes a `Date` of a local time, which would count as UTC. The runner marks the columns that have such times.
/** @import { WitRows } from "../../types/runtime.js" */
import { Permanent } from "../../src/errors.js";
import { watchNewDates } from "./early.js";
import { current } from "./job.js";

const MARK = "local ";
/** The local times that the job has read, each with its column. @type {Map<unknown, string>} */
const columnsByTime = new Map();

/**
 * Removes the marks, and remembers the times without a zone.
 * @param {WitRows} answer
 */
export function noteLocalTimes(answer) {
  const { columns, values } = answer;
  for (let at = 0; at < columns.length; at++) {
    const column = columns[at];
    if (!column[1].startsWith(MARK)) continue;
    column[1] = column[1].slice(MARK.length);

    for (let cell = at; cell < values.length; cell += columns.length) {
      const value = values[cell];
      if (value.tag !== "text" || value.val.endsWith("Z")) continue;
      if (columnsByTime.size === 0) watchNewDates(refuseLocalTime);
      columnsByTime.set(value.val, column[0]);
    }
  }
  return answer;
}

/** @param {unknown} value */
function refuseLocalTime(value) {
  const column = columnsByTime.get(value);
  if (column === undefined) return;

  const error = new Permanent(
    `the column "${column}" has no time zone, and the session is not in UTC, so its Date would be hours off. ` +
      "If it holds local times, select COLUMN::timestamptz, or on MySQL convert it with " +
      "cast(convert_tz(COLUMN, @@time_zone, '+00:00') as char). " +
      'If it holds UTC, set time_zone = "UTC" for the database',
  );
  current.fail(error);
  throw error;
}
