--- fixture
DROP VIEW IF EXISTS open_orders;
DROP TABLE IF EXISTS order_items;
DROP TABLE IF EXISTS orders;
DROP TABLE IF EXISTS orders_new;
DROP TABLE IF EXISTS orders_archive;
DROP TABLE IF EXISTS products;
DROP TABLE IF EXISTS sessions;
DROP TABLE IF EXISTS daily_sales;
DROP TABLE IF EXISTS job_log;
DROP TABLE IF EXISTS sqlite_stat1;
DROP TABLE IF EXISTS sqlite_stat4;
PRAGMA user_version = 0;
CREATE TABLE job_log (id INTEGER PRIMARY KEY, job TEXT NOT NULL, detail TEXT);
CREATE TABLE products (
  sku TEXT PRIMARY KEY, title TEXT NOT NULL, price REAL NOT NULL,
  stock INTEGER NOT NULL CHECK (stock >= 0), attrs TEXT NOT NULL DEFAULT '{}');
CREATE TABLE orders (
  id INTEGER PRIMARY KEY, status TEXT NOT NULL, total REAL NOT NULL, note TEXT,
  created_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP, closed_local TEXT);
CREATE TABLE order_items (
  order_id INTEGER NOT NULL REFERENCES orders (id) ON DELETE CASCADE,
  sku TEXT NOT NULL REFERENCES products (sku), qty INTEGER NOT NULL, PRIMARY KEY (order_id, sku));
CREATE TABLE sessions (id INTEGER PRIMARY KEY, token TEXT NOT NULL, expires_at TEXT NOT NULL);
CREATE TABLE orders_archive (id INTEGER PRIMARY KEY, status TEXT, total REAL, created_at TEXT);
CREATE TABLE daily_sales (day TEXT PRIMARY KEY, orders INTEGER NOT NULL, revenue REAL NOT NULL) WITHOUT ROWID;
INSERT INTO products VALUES
  ('A-1', 'Kettle', 24.5, 12, '{"color":"red","clearance":true}'),
  ('B-2', '  Desk lamp ', 39.0, 3, '{"size":"M"}'), ('C-3', 'Café mug', 7.25, 0, '{}');
INSERT INTO orders (status, total, created_at) VALUES
  ('pending', 49.0, datetime('now', '-2 hours')), ('pending', 39.0, datetime('now', '-20 hours')),
  ('pending', 7.25, datetime('now', '-28 hours')), ('paid', 63.5, datetime('now', '-5 hours')),
  ('paid', 24.5, datetime('now', '-13 hours')), ('paid', 78.0, datetime('now', '-45 hours')),
  ('shipped', 14.5, datetime('now', '-100 days')), ('cancelled', 39.0, datetime('now', '-200 days'));
INSERT INTO order_items VALUES (1, 'A-1', 2), (2, 'B-2', 1), (3, 'C-3', 1), (4, 'A-1', 1), (4, 'B-2', 1), (7, 'C-3', 2);
INSERT INTO sessions
SELECT key + 1, 'tok-' || (key + 1), datetime('now', value || ' hours') FROM json_each('[-72, -50, -30, -6, -2, 2, 6, 48]');
INSERT INTO daily_sales VALUES ('2020-01-01', 4, 120.0), (date('now', 'localtime'), 0, 0);

--- expire_orders_time write {"hours": 24, "reason": "wasn't paid; expired"}
-- Unpaid orders don't stay open for ever.
UPDATE orders SET status = 'expired', note = :reason, closed_local = datetime('now', 'localtime')
WHERE status = 'pending' AND created_at < datetime('now', '-' || :hours || ' hours');
INSERT INTO job_log (job, detail) VALUES ('expire', changes() || ' orders');

--- expire_sessions_time autocommit
PRAGMA busy_timeout = 5000;
DELETE FROM sessions WHERE expires_at < CURRENT_TIMESTAMP RETURNING id, token;
INSERT INTO job_log (job, detail) VALUES ('sessions', changes() || ' gone at ' || strftime('%Y-%m-%d %Hh', 'now', 'localtime'));
PRAGMA wal_checkpoint(TRUNCATE);

--- daily_rollup_time write
INSERT INTO daily_sales (day, orders, revenue)
SELECT date(created_at, 'localtime'), count(*), total(total) FROM orders
WHERE status = 'paid' AND created_at >= date('now', '-7 days')
GROUP BY 1
ON CONFLICT (day) DO UPDATE SET orders = excluded.orders, revenue = excluded.revenue;
-- The report link lasts until local midnight.
REPLACE INTO sessions VALUES (100, 'report', datetime('now', 'localtime', 'start of day', '+1 day', 'utc'));

--- archive_orders_time write {"keep": "-90 days"}
INSERT INTO orders_archive
SELECT id, status, total, datetime(created_at, 'localtime') FROM orders WHERE created_at < datetime('now', :keep);
-- The order lines go by cascade.
DELETE FROM orders WHERE id IN (SELECT id FROM orders_archive);

--- nightly_vacuum autocommit
PRAGMA quick_check;
REINDEX products;
ANALYZE orders;
VACUUM;
PRAGMA wal_checkpoint(PASSIVE)

--- rebuild_orders autocommit
-- With foreign keys on, the DROP would take the order lines with it.
PRAGMA foreign_keys = OFF;
BEGIN IMMEDIATE;
CREATE TABLE orders_new (
  id INTEGER PRIMARY KEY, status TEXT NOT NULL, total REAL NOT NULL CHECK (total >= 0), note TEXT,
  created_at TEXT NOT NULL, closed_local TEXT) STRICT;
INSERT INTO orders_new SELECT * FROM orders;
DROP TABLE orders;
ALTER TABLE orders_new RENAME TO orders;
PRAGMA foreign_key_check;
PRAGMA user_version = 2;
COMMIT;
PRAGMA foreign_keys = ON;

--- import_price_list write {"markup": 1.25}
CREATE TEMP TABLE staging (sku, title, cost);
INSERT INTO staging VALUES ('A-1', 'Kettle', 21), ('D-4', 'Baker''s tray; 12" -- steel', 9.5), ('E-5', '茶壶 🍵', 15);
UPDATE products SET price = s.cost * :markup FROM staging AS s WHERE s.sku = products.sku;
INSERT OR IGNORE INTO products (sku, title, price, stock) SELECT sku, title, cost * :markup, 0 FROM temp.staging;

--- standing_order autocommit {"sku": "B-2", "qty": 3}
INSERT INTO orders (status, total) SELECT 'pending', price * :qty FROM products WHERE sku = :sku;
INSERT INTO order_items VALUES (last_insert_rowid(), :sku, :qty);
INSERT INTO job_log (job, detail) VALUES ('standing order', changes() || ' line, ' || (:qty / 2) || ' full boxes');

--- audit_price_changes write
CREATE TRIGGER IF NOT EXISTS log_price AFTER UPDATE OF price ON products WHEN new.price IS NOT old.price
BEGIN
  -- one line for each change; it's read by the back office
  INSERT INTO job_log (job, detail)
  VALUES (CASE WHEN new.price < old.price THEN 'cut' ELSE 'rise' END, printf('%s: %.2f; end', new.sku, new.price));
  UPDATE orders SET note = CASE WHEN note IS NULL THEN 'repriced' ELSE note END
  WHERE status = 'pending' AND id IN (SELECT order_id FROM order_items WHERE sku = new.sku);
END;
UPDATE products SET price = price * 0.5 WHERE stock > 0;

--- tidy_catalogue write
/* Catalogue clean-up; it's safe to rerun. */
UPDATE [products] SET `title` = trim("title") WHERE title GLOB ' *';
UPDATE products AS [p;1] SET attrs = json_remove(attrs, '$.clearance') WHERE [p;1].attrs ->> '$.color' == 'red';
CREATE VIEW open_orders AS SELECT id AS "order; no.", total FROM orders WHERE status = 'pending';
INSERT INTO job_log (job, detail) VALUES
  ('tidy', 'C:\exports\'), ('tidy', 'really? @all, $5; /* kept */'), ('tidy', CAST(x'6f6b' AS TEXT)), ('tidy', 'two;
lines'), ('tidy', (SELECT max("order; no.") FROM open_orders)); -- that's the last one

--- rename_sku write {"old_sku": "A-1", "new_sku": "A-100"}
PRAGMA defer_foreign_keys = ON;
UPDATE products SET sku = :new_sku WHERE sku = :old_sku;
UPDATE order_items SET sku = :new_sku WHERE sku = :old_sku;

--- trim_sessions_with_pragmas autocommit
PRAGMA recursive_triggers = ON;
PRAGMA secure_delete = ON;
CREATE TEMP TRIGGER log_removed AFTER DELETE ON main.sessions BEGIN
  INSERT INTO job_log (job, detail) VALUES ('removed', old.token);
END;
-- REPLACE only fires delete triggers when they are recursive.
REPLACE INTO sessions VALUES (8, 'rotated', '2031-01-01 00:00:00');
DELETE FROM sessions WHERE id IN (SELECT id FROM sessions ORDER BY expires_at LIMIT 2);

--- backfill_in_scratch_database autocommit
ATTACH DATABASE ':memory:' AS scratch;
CREATE TABLE scratch.numbers AS
WITH RECURSIVE seq (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM seq WHERE n < 12000) SELECT n FROM seq;
SELECT printf('V-%05d', n) FROM scratch.numbers;
INSERT INTO job_log (job, detail) SELECT 'vouchers', count(*) || ' up to ' || max(n) FROM scratch.numbers GROUP BY n / 5000;
DETACH DATABASE scratch;

--- stuck_orders_report read {"minimum": 10}
SELECT status, count(*) FILTER (WHERE total >= :minimum), group_concat(id, ';') FROM orders GROUP BY status;
SELECT id, sum(total) OVER (ORDER BY id) FROM orders;
PRAGMA table_info(orders);
EXPLAIN QUERY PLAN SELECT * FROM orders WHERE status = 'pending';

--- reserve_stock_fails write
INSERT INTO job_log (job, detail) VALUES ('reserve', 'started');
UPDATE orders SET status = 'reserved' WHERE status = 'pending';
UPDATE products SET stock = stock - 1;  -- one product is sold out
INSERT INTO job_log (job, detail) VALUES ('reserve', 'finished');

--- drop_product_at_commit_fails write
PRAGMA defer_foreign_keys = ON;
DELETE FROM products WHERE stock = 0;  -- order lines still point at it
INSERT INTO job_log (job, detail) VALUES ('discontinue', 'finished');

--- partial_import_fails autocommit
DELETE FROM sessions WHERE id <= 2;
-- OR FAIL keeps the rows before the duplicate.
INSERT OR FAIL INTO sessions VALUES (20, 'new', '2031-01-01'), (8, 'duplicate', '2031-01-01'), (21, 'never', '2031-01-01');
INSERT INTO job_log (job, detail) VALUES ('import', 'finished');

--- late_bad_row_fails autocommit
INSERT INTO job_log (job, detail) VALUES ('validate', 'started');
-- Only the last document is malformed.
WITH RECURSIVE seq (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM seq WHERE n < 12000)
SELECT json(iif(n < 12000, '{"n":' || n || '}', '{"n":')) FROM seq;
INSERT INTO job_log (job, detail) VALUES ('validate', 'finished');
