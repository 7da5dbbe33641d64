// Answers statements in place of a database.
/** @import { Imports, WitRows } from "../../types/runtime.js" */
/** @import { SentStatement, SqlAnswer, TestOptions } from "../../types/testing.js" */

import { thrown } from "../checks.js";
import { fromValue, Json, toValue } from "../sql.js";
import { wrong } from "../values.js";

/**
 * Appends to `statements`.
 * @type {(statements: SentStatement[], answer: TestOptions["sql"]) => Imports["sql"]}
 */
export function fakeSql(statements, answer) {
  return {
    showsNumbersAsText: true,
    run(database, text, values) {
      const statement = { database, text, parameters: values.map((value) => fromValue(value, "")) };
      statements.push(statement);
      if (answer) return toRows(answer(statement));
      const val = `database ${database}: the test answers no statements: set the option sql of TestHost`;
      throw thrown("refused", { tag: "denied", val });
    },
  };
}

/** @type {(answer: SqlAnswer) => WitRows} */
function toRows(answer) {
  if (typeof answer === "number") return toRows({ changed: answer });
  if (Array.isArray(answer)) return toRows({ rows: /** @type {any[]} */ (answer) });
  if (typeof answer !== "object" || !["rows", "changed", "lastId"].some((key) => key in Object(answer))) {
    throw wrong("the option sql of TestHost", "it to return rows, a number, or { rows, changed, lastId }", answer);
  }
  const { rows = [], changed = 0, lastId } = answer;
  const names = [...new Set(rows.flatMap(Object.keys))];
  return {
    columns: names.map((name) => [name, ""]),
    values: rows.flatMap((row) => names.map((name, index) => toCell(row[name] ?? null, index + 1))),
    changed: BigInt(changed),
    lastId: lastId === undefined ? undefined : BigInt(lastId),
  };
}

/**
 * Without a column's type, only JSON keeps the types of an array's elements. Adapters take the value as it is.
 * @type {typeof toValue}
 */
function toCell(value, number) {
  return Object.assign(toValue(Array.isArray(value) ? new Json(value) : value, number), { ofTest: value });
}
