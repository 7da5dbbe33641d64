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

/**
 * A statement must wait for the transactions beside it, because their rollback would undo it too.
 * @typedef {{ free: Promise<void> }} Queue `free` resolves when the last transaction in the queue has ended.
 */
/** @type {WeakMap<object, Map<string, Queue>>} The queues outside of transactions, by host and database. */
const queues = new WeakMap();

/** @type {(host: object, name: string) => Queue} */
function queueOf(host, name) {
  const byName = queues.get(host) ?? new Map();
  queues.set(host, byName);
  if (!byName.has(name)) byName.set(name, { free: Promise.resolve() });
  return byName.get(name);
}

export class Connection {
  #database;
  #driver;
  #queue;
  #savepoint = "";
  #letNextRun = () => {};

  /** @param {Database} database @param {Driver} driver */
  constructor(database, driver) {
    const source = Object(database)[SOURCE];
    if (!source) throw wrong("the database of an adapter", 'job.sql("NAME")', database);
    this.host = source.host;
    this.name = source.name;
    this.#database = database;
    this.#driver = driver;
    this.#queue = queueOf(this.host, this.name);
  }

  /** @type {(text: string, parameters?: readonly unknown[], asArrays?: boolean) => Promise<Answer<any>>} */
  async run(text, parameters, asArrays) {
    await this.#queue.free;
    return this.#runNow(text, parameters, asArrays);
  }

  /** @param {object} settings @param {Connection} outer The connection on which the transaction was requested. */
  async begin(settings, outer = this) {
    checkSettings(settings);
    const turn = outer.#queue.free;
    outer.#queue.free = new Promise((resolve) => {
      this.#letNextRun = resolve;
    });
    await turn;
    const depth = savepoints.filter(({ host, name }) => host === this.host && name === this.name).length;
    this.#savepoint = `savepoint part_${depth}`;
    try {
      outer.#runNow(this.#savepoint);
    } catch (error) {
      this.#letNextRun();
      throw error;
    }
    savepoints.push(this);
    this.#queue = { free: Promise.resolve() };
  }

  async commit() {
    await this.#queue.free;
    this.#release();
  }

  async rollback() {
    await this.#queue.free;
    this.#runNow(`rollback to ${this.#savepoint}`);
    this.#release();
  }

  #release() {
    this.#runNow(`release ${this.#savepoint}`);
    savepoints.splice(savepoints.indexOf(this), 1);
    this.#queue = queueOf(this.host, this.name);
    this.#letNextRun();
  }

  /** @type {(text: string, parameters?: readonly unknown[], asArrays?: boolean) => Answer<any>} */
  #runNow(text, parameters = [], asArrays = false) {
    const driver = this.#driver;
    const sent = parameters.map((value) => toParameter(driver, value));
    try {
      const answer = send(this.host, this.name, text, sent, this);
      if (driver.dialect === "mysql" && answer.columns.some(([, type]) => type === "timestamp")) this.#needUtc();
      return toAnswer(answer, asArrays ? "arrays" : "last wins", (cell, type) => fromCell(driver, cell, type));
    } catch (error) {
      throw withCode(driver, error);
    }
  }

  /** mysql2 reads a TIMESTAMP in the session's zone, and the runner in UTC. */
  #needUtc() {
    if (!inUtc.has(this.#database) && !this.#runNow(IS_UTC, [], true).rows[0][0]) {
      const remedy = 'select it with cast(... as datetime), or set time_zone = "UTC" if the application uses UTC';
      throw new SqlError(`a TIMESTAMP would differ from that of mysql2, because the session is not in UTC: ${remedy}`);
    }
    inUtc.add(this.#database);
  }
}
