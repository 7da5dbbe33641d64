// Gives values and errors the forms that they have with pg, mysql2 and better-sqlite3 in a process that runs in UTC.
/** @import { WitValue } from "../../types/runtime.js" */
import { SqlError } from "../errors.js";
import { fromValue } from "../sql.js";

/** @typedef {{ dialect: "postgres" | "mysql" | "sqlite", timesAsText?: boolean }} Driver Drizzle parses times itself. */

/** @type {Record<string, string>} */
const CODES = {
  mysql1048: "ER_BAD_NULL_ERROR",
  mysql1062: "ER_DUP_ENTRY",
  mysql1451: "ER_ROW_IS_REFERENCED_2",
  mysql1452: "ER_NO_REFERENCED_ROW_2",
  sqlite787: "SQLITE_CONSTRAINT_FOREIGNKEY",
  sqlite1299: "SQLITE_CONSTRAINT_NOTNULL",
  sqlite1555: "SQLITE_CONSTRAINT_PRIMARYKEY",
  sqlite2067: "SQLITE_CONSTRAINT_UNIQUE",
};
const TIMES = ["date", "datetime", "timestamp", "timestamptz"];

/** @type {(driver: Driver, error: unknown) => unknown} */
export function withCode({ dialect }, error) {
  if (!(error instanceof SqlError)) return error;
  const { code, sqlstate } = error;
  return Object.assign(error, { code: CODES[dialect + code] ?? code ?? sqlstate, errno: code, sqlState: sqlstate });
}

/** @type {(driver: Driver, value: unknown) => unknown} */
export function toParameter({ dialect }, value) {
  if (dialect === "mysql" && value instanceof Date) return value.toISOString().slice(0, -1).replace("T", " ");
  if (dialect === "postgres" && Array.isArray(value)) return value.map(toElement);
  return value ?? null;
}

/** @type {(element: unknown) => unknown} */
function toElement(element) {
  if (!(element instanceof Uint8Array)) return element ?? null;
  return `\\x${Array.from(element, (byte) => byte.toString(16).padStart(2, "0")).join("")}`;
}

/** @type {(bytes: Uint8Array) => Uint8Array} */
const asBuffer = (bytes) => (typeof Buffer === "function" ? Buffer.from(bytes) : new Uint8Array(bytes));

/** @type {(driver: Driver, cell: WitValue, type: string) => unknown} */
export function fromCell(driver, cell, type) {
  if ("ofTest" in cell) return cell.ofTest;
  const { tag, val } = cell;
  if (tag === "bytes") return asBuffer(val);
  if (driver.dialect === "sqlite") {
    const isDecimal = (type.startsWith("decimal") || type.startsWith("numeric")) && !type.includes("text");
    if (tag === "boolean" || (tag === "text" && isDecimal && String(Number(val)) === val)) return Number(val);
    return tag === "json" ? val : fromValue(cell, type);
  }
  if (tag === "json") return JSON.parse(val);
  const value = /** @type {any} */ (fromValue(cell, type));
  if (tag !== "texts") return fromScalar(driver, value, type);
  const element = type === "numeric[]" && !driver.timesAsText ? "number" : type.slice(0, -2);
  return value.map((/** @type {unknown} */ one) => fromScalar(driver, one, element));
}

/** @type {(driver: Driver, value: any, type: string) => unknown} */
function fromScalar({ timesAsText }, value, type) {
  if (value === null) return null;
  if (type === "int8") return String(value);
  if (type === "number" || type === "oid") return Number(value);
  if (type === "bytea") return asBuffer(Object(Uint8Array).fromHex(value.replace("\\x", "")));
  // Drizzle parses such an array itself.
  if (!timesAsText && type.endsWith("[]")) {
    throw new SqlError(`expected a flat array of the type ${type}, got a nested one: select it with to_json(...)`);
  }
  if (!timesAsText && (type === "interval" || type === "point" || type === "circle")) {
    throw new SqlError(`pg returns an object for the type ${type}, and this adapter can't: cast the column to text`);
  }
  if (!TIMES.includes(type)) return value;
  if (timesAsText) return value.replace("T", " ").replace("Z", type === "timestamptz" ? "+00" : "");
  if (value.endsWith("infinity")) return value[0] === "-" ? -Infinity : Infinity;
  return new Date(value.includes(" ") ? `${value.replace(" ", "T")}Z` : value);
}
