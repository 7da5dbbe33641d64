import type { DrizzleConfig } from "drizzle-orm";
import type { MySqlDatabase, MySqlQueryResultHKT } from "drizzle-orm/mysql-core";
import type { MySqlRemotePreparedQueryHKT } from "drizzle-orm/mysql-proxy";
import type { PgDatabase, PgQueryResultHKT } from "drizzle-orm/pg-core";
import type { BaseSQLiteDatabase } from "drizzle-orm/sqlite-core";
import type { Database, Row } from "./index.js";

type None = Record<string, never>;
type Config<S extends Row> = Pick<DrizzleConfig<S>, "schema" | "casing" | "logger">;
interface PgResult extends PgQueryResultHKT {
  type: { rows: this["row"][]; rowCount: number };
}
type MysqlResult = MySqlQueryResultHKT & { type: [{ affectedRows: number; insertId: number }] };
type Sqlite<S extends Row> = BaseSQLiteDatabase<"async", { changes: number; lastInsertRowid: number | bigint }, S>;

export function drizzlePostgres<S extends Row = None>(sql: Database, config?: Config<S>): PgDatabase<PgResult, S>;
export function drizzleSqlite<S extends Row = None>(sql: Database, config?: Config<S>): Sqlite<S>;
export function drizzleMysql<S extends Row = None>(
  sql: Database,
  config?: Config<S> & { mode?: "default" | "planetscale" },
): MySqlDatabase<MysqlResult, MySqlRemotePreparedQueryHKT, S>;
