// Serves the kind `sql_values` like the guest of that name.
import { handler, Json, SqlError } from "hourhand";

/** @type {(value: unknown) => string} */
const shown = (value) =>
  JSON.stringify(value, (_, inner) =>
    typeof inner === "bigint" ? { bigint: String(inner) } : inner instanceof Uint8Array ? { bytes: [...inner] } : inner,
  );

/** @type {(got: unknown, expected: unknown) => void} */
function same(got, expected) {
  if (shown(got) !== shown(expected)) throw new Error(`expected ${shown(expected)}, got ${shown(got)}`);
}

/** @type {(call: () => unknown) => any} */
function errorOf(call) {
  try {
    call();
  } catch (error) {
    return error;
  }
  throw new Error(`no error from ${call}`);
}

/** @typedef {{database: string, has_booleans: boolean}} Asked */

handler("sql_values", (/** @type {Asked} */ { database, has_booleans }, job) => {
  const db = job.sql(database);
  const big = 2n ** 63n - 1n;
  const thing = {
    amount: "123456789012345678901234567890.1234567",
    big,
    uid: "0b0e7c1c-5b1e-4c56-9d3a-7f1e2a3b4c5d",
    mood: "glad",
    doc: { tags: [1, null] },
    list: [1, null, big],
    data: new Uint8Array([9, 1, 0, 255]).subarray(1),
    note: "it's 🍵 $1 ?",
    flag: true,
    ratio: 0.1,
    bare: [1, "a", big],
  };
  const { amount, uid, mood, doc, list, data, note, flag, ratio, bare } = thing;
  const insert = () => db.execute`
    insert into things (id, amount, big, uid, mood, doc, list, data, note, flag, ratio, bare, seen) -- $1?
    values (${1}, ${amount}, ${big}, ${uid}, ${mood}, ${doc}, ${list}, ${data}, ${note}, ${flag}, ${ratio}, ${new Json(bare)},
            ${new Date("2026-12-25T02:00:00.123+08:00")})`;
  same(insert(), 1);
  const { id, seen, ...read } = db.one`select * from things where note <> '$2?' and id = ${1}`;
  same([id, read], [1, { ...thing, flag: has_booleans || 1 }]);
  same(db.one`select length(${job.payload}) as bytes`, { bytes: job.payload.length });
  same(db.optional("select * from things where mood = $1", "calm"), null);
  same(db.query`select id from things union all select ${2} order by 1`, [{ id: 1 }, { id: 2 }]);
  same(
    errorOf(() => db.one`select 1 union all select 2`).message,
    "expected one row, got 2: use query, or add LIMIT 1",
  );
  same(errorOf(() => db.execute`select ${undefined}`) instanceof TypeError, true);
  same(errorOf(() => job.sql("other").execute`select 1`).refusal, "denied");
  const twice = errorOf(insert);
  same(twice instanceof SqlError, true);
  return {
    seen,
    sqlstate: twice.sqlstate,
    code: twice.code,
    constraint: twice.constraint,
    amount: read.amount,
    big: read.big,
  };
});
