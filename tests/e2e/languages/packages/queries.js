// Queries of Drizzle and Kysely that don't depend on the driver. queries.json has their results with the usual drivers.
import { avg, count, eq, relations, sql, sum, TransactionRollbackError } from "drizzle-orm";
import * as my from "drizzle-orm/mysql-core";
import * as pg from "drizzle-orm/pg-core";
import * as lite from "drizzle-orm/sqlite-core";

/** @typedef {"postgres" | "mysql" | "sqlite"} Dialect */
/** @type {Record<Dialect, any[]>} A table, an integer, a text, and the columns of `things`. */
const PARTS = {
  postgres: [
    pg.pgTable,
    pg.integer,
    pg.text,
    {
      price: pg.numeric(),
      big: pg.bigint({ mode: "bigint" }),
      flag: pg.boolean(),
      doc: pg.jsonb(),
      day: pg.date(),
      seen: pg.timestamp({ withTimezone: true }),
      made: pg.timestamp(),
      list: pg.bigint({ mode: "number" }).array(),
    },
  ],
  mysql: [
    my.mysqlTable,
    my.int,
    my.text,
    {
      price: my.decimal(),
      big: my.bigint({ mode: "bigint" }),
      flag: my.boolean(),
      doc: my.json(),
      day: my.date(),
      seen: my.timestamp(),
      made: my.datetime(),
    },
  ],
  sqlite: [
    lite.sqliteTable,
    lite.integer,
    lite.text,
    {
      price: lite.numeric(),
      big: lite.integer(),
      flag: lite.integer({ mode: "boolean" }),
      doc: lite.text({ mode: "json" }),
      day: lite.text(),
      seen: lite.integer({ mode: "timestamp_ms" }),
      made: lite.integer({ mode: "timestamp" }),
    },
  ],
};

/** @type {(dialect: Dialect) => any} */
export function configOf(dialect) {
  const [table, integer, text, columns] = PARTS[dialect];
  const users = table("users", { id: integer().primaryKey(), name: text() });
  const things = table("things", { id: integer().primaryKey(), userId: integer(), ...columns });
  const owner = relations(things, ({ one }) => ({
    user: one(users, { fields: [things.userId], references: [users.id] }),
  }));
  return {
    schema: { users, things, owner },
    casing: "snake_case",
    ...(dialect === "mysql" && { mode: "planetscale" }),
  };
}

/** @type {(value: any) => string} A text that shows the types. */
function show(value) {
  if (value instanceof Date) return `Date(${value.toISOString()})`;
  if (Array.isArray(value)) return `[${value.map(show).join(", ")}]`;
  if (Object(value) !== value)
    return typeof value === "string" ? `'${value}'` : `${value}${typeof value === "bigint" ? "n" : ""}`;
  return `{${Object.keys(value)
    .map((key) => `${key}: ${show(value[key])}`)
    .join(", ")}}`;
}

const seen = new Date("2026-07-01T22:30:00.123Z");

/** @type {(dialect: Dialect, db: any) => Promise<string[]>} */
export async function withDrizzle(dialect, db) {
  const { users, things } = configOf(dialect).schema;
  const thing = { price: "12.50", big: 2n ** 52n, flag: true, doc: { a: [1, null] }, day: "2026-07-01", list: [1, 2] };
  await db.insert(users).values({ id: 1, name: "it's $1 ?" });
  await db.insert(things).values([
    { id: 7, userId: 1, seen, made: seen, ...thing },
    { id: 8, doc: 5 },
  ]);
  const updated = await db.update(things).set({ flag: false }).where(eq(things.id, 8));
  const raw = sql`select count(*) as n, max(seen) as seen from things`;
  const answer = await (dialect === "sqlite" ? db.all(raw) : db.execute(raw));
  /** @type {(id: number, then?: (tx: any) => unknown) => (tx: any) => Promise<unknown>} */
  const add = (id, then) => async (tx) => {
    await tx.insert(users).values({ id });
    return then?.(tx);
  };
  const why = (/** @type {any} */ error) =>
    error instanceof TransactionRollbackError || (error.cause.extendedCode ?? error.cause.code);
  return [
    updated.rowCount ?? updated.changes ?? updated.rowsAffected ?? updated[0].affectedRows,
    answer.rows ?? answer[0],
    ...(await db.select().from(things).leftJoin(users, eq(users.id, things.userId)).orderBy(things.id).limit(5)),
    await db
      .select({ a: sum(things.id), b: sum(things.price), c: count(), d: avg(things.id), e: sql`count(*)` })
      .from(things),
    await db.$count(things),
    await db.query.things.findFirst({
      columns: { id: true },
      where: eq(things.id, 7),
      with: dialect === "mysql" ? {} : { user: true },
    }),
    await db.query.users.findFirst({ where: eq(users.id, 99) }),
    await db.transaction(add(2, add(1))).catch(why),
    await db.transaction(add(3, (tx) => tx.transaction(add(4, (inner) => inner.rollback())).catch(why))),
    await db.select({ id: users.id }).from(users).orderBy(users.id),
  ].map(show);
}

/** @type {(dialect: Dialect, db: import("kysely").Kysely<any>) => Promise<string[]>} Runs after `withDrizzle`. */
export async function withKysely(dialect, db) {
  /** @type {(tx: typeof db, id: number) => Promise<unknown>} */
  const add = (tx, id) => tx.insertInto("users").values({ id }).execute();
  const controlled = await db.startTransaction().execute();
  await add(controlled, 10);
  const marked = await controlled.savepoint("mark").execute();
  await add(marked, 11);
  await marked.rollbackToSavepoint("mark").execute();
  await controlled.commit().execute();
  const time = dialect === "sqlite" ? seen.getTime() : seen;
  return [
    await db.insertInto("users").values({ name: "new" }).execute(),
    (await db.updateTable("things").set({ made: time }).where("seen", "=", time).executeTakeFirst()).numUpdatedRows,
    await db.selectFrom("things").innerJoin("users", "users.id", "user_id").selectAll().execute(),
    await db
      .selectFrom("things")
      .select(({ fn }) => [fn.countAll().as("n"), fn.sum("price").as("sum")])
      .execute(),
    await db
      .transaction()
      .execute((tx) => add(tx, 20).then(() => add(tx, 1)))
      .catch((error) => error.code),
    await db.deleteFrom("users").where("name", "=", "new").execute(),
    await db.selectFrom("users").select("id").orderBy("id").execute(),
  ].map(show);
}
