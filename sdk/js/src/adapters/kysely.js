// Kysely over the job's SQL: its own dialects, with another driver.
/** @import { Database } from "../../types/index.js" */
/** @import { Driver } from "./values.js" */
import { MysqlDialect, PostgresDialect, SqliteDialect } from "kysely";
import { SqlError } from "../errors.js";
import { Connection } from "./connection.js";

/** @type {(dialect: Driver["dialect"], Dialect: any) => (sql: Database) => import("kysely").Dialect} */
const adapter = (dialect, Dialect) => (sql) => {
  const usual = new Dialect({});
  // The usual driver keeps only its statements for named savepoints.
  const driver = Object.assign(usual.createDriver(), {
    init: async () => {},
    acquireConnection: async () => new KyselyConnection(sql, { dialect }),
    beginTransaction: async (/** @type {Connection} */ connection, settings = {}) => connection.begin(settings),
    commitTransaction: async (/** @type {Connection} */ connection) => connection.commit(),
    rollbackTransaction: async (/** @type {Connection} */ connection) => connection.rollback(),
    releaseConnection: async () => {},
    destroy: async () => {},
  });
  return Object.assign(usual, { createDriver: () => driver });
};

class KyselyConnection extends Connection {
  /** @param {import("kysely").CompiledQuery} query */
  async executeQuery(query) {
    const { columns, rows, changed, lastId } = await this.run(query.sql, query.parameters);
    if (columns.length > 0 && changed === 0) return { rows };
    return { rows, numAffectedRows: BigInt(changed), insertId: lastId === null ? undefined : BigInt(lastId) };
  }

  streamQuery() {
    throw new SqlError("the runner returns all rows at once: replace stream() with execute() and a limit");
  }
}

export const postgresDialect = /* @__PURE__ */ adapter("postgres", PostgresDialect);
export const mysqlDialect = /* @__PURE__ */ adapter("mysql", MysqlDialect);
export const sqliteDialect = /* @__PURE__ */ adapter("sqlite", SqliteDialect);
