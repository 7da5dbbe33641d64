import axios from "axios";
import { sql } from "drizzle-orm";
import { integer, pgTable, timestamp } from "drizzle-orm/pg-core";
import { handler } from "hourhand";
import { drizzleMysql, drizzlePostgres, drizzleSqlite } from "hourhand/drizzle";
import { mysqlDialect, postgresDialect, sqliteDialect } from "hourhand/kysely";
import { compactVerify, importJWK, importPKCS8, importSPKI, type JWK, SignJWT } from "jose";
import { Kysely, sql as raw } from "kysely";
// @ts-expect-error: the test installs this package.
import * as library from "library";
import { configOf, withDrizzle, withKysely } from "./queries.js";
import "./schemas.ts";

const DRIZZLE = { postgres: drizzlePostgres, mysql: drizzleMysql, sqlite: drizzleSqlite };
const KYSELY = { postgres: postgresDialect, mysql: mysqlDialect, sqlite: sqliteDialect };

async function fails(work: Promise<unknown>, part: string): Promise<void> {
  const said = await work.then(
    () => "no error",
    (error) => `${error} ${error.cause}`,
  );
  if (!said.includes(part)) throw new Error(`expected "${part}", got ${said}`);
}

/** The rollback of one transaction must not undo what runs beside it. */
async function together(db: Kysely<unknown>): Promise<void> {
  const add = (to: typeof db, id: number) => raw`insert into users (id) values (${id})`.execute(to);
  const pair = (first: number, second: number) =>
    db.transaction().execute(async (tx) => {
      await add(tx, first);
      await new Promise((resolve) => setTimeout(resolve));
      await add(tx, second);
    });
  const late = new Promise((resolve) => setImmediate(resolve)).then(() => add(db, 102));
  await Promise.allSettled([pair(101, 101), late, pair(103, 104), pair(105, 106)]);
  const { rows } = await raw<{ id: number }>`select id from users where id > 100 order by id`.execute(db);
  same(
    rows.map(({ id }) => id),
    [102, 103, 104, 105, 106],
  );
}

function same(got: unknown, expected: unknown): void {
  if (JSON.stringify(got) !== JSON.stringify(expected)) throw new Error(`unexpected: ${JSON.stringify(got)}`);
}

handler("queries", async (name: keyof typeof DRIZZLE, job) => {
  const shop = job.sql("shop");
  const db = new Kysely({ dialect: KYSELY[name](shop) });
  const results = [...(await withDrizzle(name, DRIZZLE[name](shop, configOf(name)))), ...(await withKysely(name, db))];
  const beside = async () => shop.execute("delete from users");
  await fails(db.transaction().execute(beside), "a transaction is open");
  await fails(db.transaction().setIsolationLevel("serializable").execute(beside), "FOR UPDATE");
  await together(db);
  if (name === "postgres") {
    const list = [Buffer.from([0, 255]), null];
    same((await raw`select ${list}::bytea[] as list`.execute(db)).rows, [{ list }]);
    await fails(raw`select array[[1], [2]]`.execute(db), "to_json");
  }
  if (name === "mysql") {
    shop.execute("set time_zone = '+02:00'");
    await fails(drizzleMysql(job.sql("shop")).execute(sql`select seen from things`), "not in UTC");
  }
  // The job finishes this one after the handler has returned.
  const last = await db.startTransaction().execute();
  setTimeout(() => last.commit().execute());
  return results;
});

export const leftOpen = handler("left_open", async (_, job) => {
  await new Kysely({ dialect: sqliteDialect(job.sql("shop")) }).startTransaction().execute();
});

handler("opened_late", (_, job) => {
  setTimeout(() => new Kysely({ dialect: sqliteDialect(job.sql("shop")) }).startTransaction().execute());
});

handler("waits_for_itself", (_, job) => {
  const db = drizzleSqlite(job.sql("shop"));
  return db.transaction(() => db.run("select 1"));
});

const things = pgTable("things", { id: integer().notNull(), seen: timestamp().notNull() });
export const year = handler("year", async (_, job): Promise<number> => {
  const [thing] = await drizzlePostgres(job.sql("shop")).transaction((tx) => tx.select().from(things));
  return thing.seen.getUTCFullYear();
});

type Keys = { pkcs8: string; spki: string; jwk: JWK; short: JWK; ofShort: number[]; tokens: Record<string, string> };
handler("signatures", async ({ pkcs8, spki, jwk, short, ofShort, tokens }: Keys) => {
  for (const [alg, token] of Object.entries(tokens)) {
    for (const key of [await importPKCS8(pkcs8, alg), await importJWK(jwk, alg)]) {
      const signed = await new SignJWT({ sub: "a" }).setProtectedHeader({ alg, typ: "JWT" }).sign(key);
      if (signed !== token) throw new Error(`expected ${token}, got ${signed}`);
    }
    for (const key of [await importSPKI(spki, alg), await importJWK({ kty: "RSA", n: jwk.n, e: jwk.e }, alg)]) {
      await compactVerify(token, key);
      await fails(compactVerify(token.replace(".e", ".f"), key), "verification failed");
    }
  }
  await fails(importPKCS8(pkcs8.replace(/\n.{64}\n/, "\n"), "RS256"), "Error");
  const algorithm = { name: "RSASSA-PKCS1-v1_5", hash: "SHA-256" };
  const key = await crypto.subtle.importKey("jwk", short, algorithm, false, ["verify"]);
  return crypto.subtle.verify(algorithm, key, new Uint8Array(ofShort), new Uint8Array(1));
});

handler("lazy", () => library.load());

handler("swallowed", async () => {
  await library.swallowRefusals();
  await library.swallowRefusals();
});

handler("downloads", async () => {
  const response = (text: string) => new Response(new TextEncoder().encode(text));
  const texts = (bytes: Buffer) => [`${bytes}`, bytes.toString("base64"), bytes.slice(1).toString("hex", 1, 3)];
  const whole = await library.whole(response("hello"));
  same(texts(whole), texts(Buffer.from("hello")));
  await fails((async () => whole.toString("utf16le"))(), "Buffer.from");
  await fails(axios.get("https://api.example", { responseEncoding: "latin1" }), 'responseType: "arraybuffer"');
  const adapter = async <T>(config: T) => ({ data: "sent", status: 200, statusText: "", headers: {}, config });
  same((await axios.get("https://api.example", { adapter, responseEncoding: "utf8" })).data, "sent");
  same("toJSON" in whole, false);
  for await (const piece of library.pieces(response("hi"))) same(piece, Buffer.from("hi"));

  const long = "€😀".repeat(5_000);
  let joined = "";
  for await (const piece of library.pieces(response(long))) joined += piece.subarray(0).toString();
  same(joined, long);

  // Without a package in between, Node.js has no Buffer either.
  same(String(await response("hi").arrayBuffer()), "[object ArrayBuffer]");
  same(String((await response("hi").body?.getReader().read())?.value), "104,105");
  same(String(new Uint8Array(whole, 0, 2)), "104,101");
  return true;
});
