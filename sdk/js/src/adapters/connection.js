// What a query builder takes for a connection. All share the attempt's transaction, so their own are savepoints.
/** @import { Answer, Database } from "../../types/index.js" */
/** @import { Driver } from "./values.js" */
import { SqlError } from "../errors.js";
import { SOURCE, savepoints, send, toAnswer } from "../sql.js";
import { wrong } from "../values.js";
import { fromCell, toParameter, withCode } from "./values.js";

/** The settings of transactions that the attempt's transaction fulfils. */
const FULFILLED = [undefined, false, "read committed", "read write", "deferred", "immediate"];
const IS_UTC = "select unix_timestamp('2026-01-01') = 1767225600 and unix_timestamp('2026-07-01') = 1782864000";
/** @type {WeakSet<Database>} */
const inUtc = new WeakSet();

/** @type {(settings?: object) => void} */
export function checkSettings(settings = {}) {
  const other = Object.entries(settings).find(([, value]) => !FULFILLED.includes(value));
  if (!other) return;
  const rule = "it is a savepoint in the attempt's transaction. Remove the setting, and lock rows with FOR UPDATE";
  throw new SqlError(`a transaction can't have ${other.join(" ")}: ${rule}`);
}

/** @param {Database} database @param {Driver} driver */
export function connect(database, driver) {
  const { host, name } = Object(database)[SOURCE] ?? {};
  if (!host) throw wrong("the database of an adapter", 'job.sql("NAME")', database);
  const own = { host, name };
  let savepoint = "";
  /** @type {(text: string, parameters?: readonly unknown[], asArrays?: boolean) => Answer<any>} */
  function run(text, parameters = [], asArrays = false) {
    const sent = parameters.map((value) => toParameter(driver, value));
    try {
      const answer = send(host, name, text, sent, own);
      if (driver.dialect === "mysql" && answer.columns.some(([, type]) => type === "timestamp")) needUtc();
      return toAnswer(answer, asArrays ? "arrays" : "last wins", (cell, type) => fromCell(driver, cell, type));
    } catch (error) {
      throw withCode(driver, error);
    }
  }
  // mysql2 reads a TIMESTAMP in the session's zone, and the runner in UTC.
  function needUtc() {
    if (inUtc.has(database) || run(IS_UTC, [], true).rows[0][0]) return inUtc.add(database);
    const remedy = 'select it with cast(... as datetime), or set time_zone = "UTC" if the application uses UTC';
    throw new SqlError(`a TIMESTAMP would differ from that of mysql2, because the session is not in UTC: ${remedy}`);
  }
  /** @type {(settings?: object, outer?: (text: string) => unknown) => void} */
  function begin(settings, outer = run) {
    checkSettings(settings);
    savepoint = `savepoint part_${savepoints.filter((open) => open.host === host && open.name === name).length}`;
    outer(savepoint);
    savepoints.push(own);
  }
  function commit() {
    run(`release ${savepoint}`);
    savepoints.splice(savepoints.indexOf(own), 1);
  }
  function rollback() {
    run(`rollback to ${savepoint}`);
    commit();
  }
  return { run, begin, commit, rollback };
}
