import type { Dialect } from "kysely";
import type { Database } from "./index.js";

export function postgresDialect(sql: Database): Dialect;
export function mysqlDialect(sql: Database): Dialect;
export function sqliteDialect(sql: Database): Dialect;
