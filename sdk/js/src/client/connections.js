// Runs a statement on the connection of the caller's transaction, whichever library it comes from.

/** @type {(written: any, next?: (result: any) => unknown) => any} */
export function after(written, next = () => {}) {
  return typeof written?.then === "function" ? Promise.resolve(written).then(next) : next(written);
}

/**
 * The package sqlite3 has these methods too, but reports its errors to callbacks.
 * @type {(db: any) => boolean}
 */
export function isSqlite(db) {
  return db?.prepare && db.exec && !db.parallelize;
}

/**
 * Many libraries run a statement only when it is awaited or executed.
 * @type {(ran: any, caller: string) => unknown}
 */
function checkRan(ran, caller) {
  if (typeof ran?.then === "function") return Promise.resolve(ran).then((result) => checkRan(result, caller));
  // In turn: Kysely, Drizzle, Prisma.
  const isQuery = ran?.toOperationNode || ran?.getSQL || ran?.strings || typeof ran === "string";
  if (ran !== undefined && !isQuery) return ran;
  const got = isQuery ? "a query that has not run" : "undefined";
  throw new TypeError(`the function of ${caller}: expected that it returns the statement's result, got ${got}`);
}

/** @type {(strings: readonly string[]) => string} */
function numbered(strings) {
  return strings.reduce((text, next, n) => `${text}$${n}${next}`);
}

/** @type {(db: any, caller: string) => (strings: TemplateStringsArray, ...values: string[]) => unknown} */
export function runnerOf(db, caller) {
  const isKnex = typeof db === "function" && db.queryBuilder;
  // In turn: pg, mysql2, postgres.js, Knex.
  if (db?.totalCount !== undefined || db?.getConnection || (db?.reserve && db.end) || (isKnex && !db.isTransaction)) {
    throw new TypeError(`${caller}: expected the connection of your transaction, got a pool, which commits at once`);
  }
  if (isKnex) return (strings, ...values) => db.raw(strings.join("?"), values);
  // postgres.js and mysql2 would keep a prepared statement on the server for each number of rows.
  if (typeof db === "function" && db.unsafe) {
    return (strings, ...values) => (values.length > 1 ? db.unsafe(numbered(strings), values) : db(strings, ...values));
  }
  if (db?.beginTransaction && db.execute) {
    return async (strings, ...values) => {
      return (db.promise?.() ?? db).execute(strings.join("?"), values).finally(() => {
        try {
          if (values.length > 1) db.unprepare?.(strings.join("?"));
        } catch {
          // The connection is closed, and the insert has the better error.
        }
      });
    };
  }
  if (typeof db === "function") return (...query) => checkRan(db(...query), caller);
  if (db?.escapeLiteral && db.query) return (strings, ...values) => db.query(numbered(strings), values);
  if (isSqlite(db)) return (strings, ...values) => db.prepare(strings.join("?")).run(...values);
  // A string may be a URL with a password.
  const expected = "a connection of pg, postgres.js, mysql2, Knex, better-sqlite3 or node:sqlite, or a function";
  throw new TypeError(
    `${caller}: expected ${expected} such as (...query) => tx.$executeRaw(...query), got another ${typeof db}`,
  );
}
