// Drizzle over the job's SQL: its proxy drivers, with the results of its usual drivers, and with transactions.
/** @import { Database } from "../../types/index.js" */
/** @import { Driver } from "./values.js" */
import { TransactionRollbackError } from "drizzle-orm";
import { MySqlRemoteDatabase, drizzle as mysql } from "drizzle-orm/mysql-proxy";
import { drizzle as postgres } from "drizzle-orm/pg-proxy";
import { drizzle as sqlite } from "drizzle-orm/sqlite-proxy";
import { Json } from "../sql.js";
import { checkKeys } from "../values.js";
import { Connection, checkSettings } from "./connection.js";

/** @type {(dialect: Driver["dialect"], create: (connection: Connection, config: any) => any) => (sql: Database, config?: object) => any} */
function adapter(dialect, create) {
  return (sql, config = {}) => {
    checkKeys("options of Drizzle", config, ["schema", "casing", "logger", ...(dialect === "mysql" ? ["mode"] : [])]);
    const driver = { dialect, timesAsText: true };
    /** @type {(connection: Connection) => any} */
    function open(connection) {
      const db = create(connection, config);
      db.session.transaction = async (/** @type {(tx: unknown) => unknown} */ work, settings = {}) => {
        const part = new Connection(sql, driver);
        await part.begin(settings, connection);
        try {
          const result = await work(Object.assign(open(part), { rollback, setTransaction: checkSettings }));
          await part.commit();
          return result;
        } catch (error) {
          await part.rollback();
          throw error;
        }
      };
      return db;
    }
    return open(new Connection(sql, driver));
  };
}

function rollback() {
  throw new TransactionRollbackError();
}

/**
 * Drizzle writes the value of a JSON column as text. The runner refuses `5` or `true` there, which could mean a string.
 * @type {(written: unknown) => unknown}
 */
function withJsonScalar(written) {
  return typeof written === "string" && !'"[{'.includes(written[0]) ? new Json(JSON.parse(written)) : written;
}

export const drizzlePostgres = /* @__PURE__ */ adapter("postgres", (connection, config) => {
  /** @type {any} */
  const db = postgres(async (text, parameters, method, types = []) => {
    const typed = parameters.map((value, index) => (types[index] === "json" ? withJsonScalar(value) : value));
    const { rows, changed } = await connection.run(text, typed, method === "all");
    return { rows: method === "all" ? rows : /** @type {any} */ ({ rows, rowCount: changed || rows.length }) };
  }, config);
  db.session.count = async (/** @type {unknown} */ query) => Number((await db.execute(query)).rows[0].count);
  return db;
});

export const drizzleMysql = /* @__PURE__ */ adapter("mysql", (connection, config) => {
  /** @type {any} */
  const db = mysql(async (text, parameters, method) => {
    const { columns, rows, changed, lastId } = await connection.run(text, parameters, method === "all");
    if (method === "all") return { rows };
    return { rows: [columns.length > 0 ? rows : { affectedRows: changed, insertId: lastId ?? 0 }] };
  }, config);
  return new MySqlRemoteDatabase(db.dialect, db.session, config.schema && db._, config.mode ?? "default");
});

export const drizzleSqlite = /* @__PURE__ */ adapter("sqlite", (connection, config) => {
  /** @type {(isRaw: boolean) => (text: string, parameters: unknown[], method: string) => Promise<any>} */
  const client = (isRaw) => async (text, parameters, method) => {
    const { rows, changed, lastId } = await connection.run(text, parameters, !isRaw || method === "values");
    if (method === "run") return { changes: changed, lastInsertRowid: lastId ?? 0 };
    return { rows: method === "get" ? rows[0] : rows };
  };
  /** @type {any} The proxy reads `casing` from its third argument, and the rest from its second. */
  const db = sqlite(client(false), config, config);
  const prepare = db.session.prepareQuery.bind(db.session);
  db.session.prepareQuery = (/** @type {unknown[]} */ ...values) => {
    const query = prepare(...values);
    return Object.assign(query, { client: client(!query.fields && !query.customResultMapper) });
  };
  return db;
});
