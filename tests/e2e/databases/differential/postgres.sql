--- fixture
SET client_min_messages = warning;
DROP SCHEMA IF EXISTS app, archive, reporting CASCADE;
DROP TABLE IF EXISTS public.job_log CASCADE;
CREATE SCHEMA app;
CREATE SCHEMA archive;
CREATE SCHEMA reporting;
CREATE TABLE public.job_log (id serial PRIMARY KEY, job text NOT NULL, detail text);
CREATE TABLE app.products (
  sku text PRIMARY KEY, title text NOT NULL, price numeric(10,2) NOT NULL,
  stock int NOT NULL CHECK (stock >= 0), attrs jsonb NOT NULL DEFAULT '{}', tags text[] NOT NULL DEFAULT '{}');
CREATE TABLE app.orders (
  id serial PRIMARY KEY, status text NOT NULL, total numeric(10,2) NOT NULL, note text,
  created_at timestamptz NOT NULL DEFAULT now(), closed_local timestamp);
CREATE TABLE app.order_items (
  order_id int NOT NULL REFERENCES app.orders ON DELETE CASCADE DEFERRABLE,
  sku text NOT NULL REFERENCES app.products DEFERRABLE, qty int NOT NULL, PRIMARY KEY (order_id, sku));
CREATE TABLE app.sessions (id int PRIMARY KEY, token text NOT NULL, expires_at timestamptz NOT NULL);
CREATE TABLE app.events (day date NOT NULL, kind text NOT NULL) PARTITION BY RANGE (day);
CREATE TABLE app.events_2020 PARTITION OF app.events FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
CREATE TABLE archive.orders (LIKE app.orders);
CREATE TABLE reporting.daily_sales (day date PRIMARY KEY, orders int NOT NULL, revenue numeric(12,2) NOT NULL);
INSERT INTO app.products VALUES
  ('A-1', 'Kettle', 24.90, 12, '{"color": "red", "clearance": true}', '{kitchen,sale}'),
  ('B-2', '  Desk   lamp ', 39.00, 3, '{"size": "M"}', '{office}'),
  ('C-3', 'Café mug', 7.45, 0, '{}', '{kitchen,gift,new}');
INSERT INTO app.orders (status, total, created_at) VALUES
  ('pending', 49.80, now() - interval '2 hours'), ('pending', 39.00, now() - interval '20 hours'),
  ('pending', 7.45, now() - interval '28 hours'), ('paid', 63.90, now() - interval '5 hours'),
  ('paid', 24.90, now() - interval '13 hours'), ('paid', 78.00, now() - interval '45 hours'),
  ('shipped', 14.90, now() - interval '100 days'), ('cancelled', 39.00, now() - interval '200 days');
INSERT INTO app.order_items VALUES (1, 'A-1', 2), (2, 'B-2', 1), (3, 'C-3', 1), (4, 'A-1', 1), (4, 'B-2', 1), (7, 'C-3', 2);
INSERT INTO app.sessions
SELECT n, 'tok-' || n, now() + h * interval '1 hour'
FROM unnest(ARRAY[-72, -50, -30, -6, -2, 2, 6, 48]) WITH ORDINALITY AS t (h, n);
INSERT INTO app.events VALUES ('2020-03-01', 'login'), ('2020-11-15', 'checkout');
INSERT INTO reporting.daily_sales VALUES ('2020-01-01', 4, 120.00), (current_date, 0, 0);
CREATE MATERIALIZED VIEW reporting.status_totals AS
SELECT status, count(*) AS orders, sum(total) AS revenue FROM app.orders GROUP BY status;
CREATE UNIQUE INDEX ON reporting.status_totals (status);

--- expire_orders_time write {"hours": 24, "reason": "wasn't paid; expired"}
-- Unpaid orders don't hold stock for ever.
WITH expired AS (
  UPDATE app.orders SET status = 'expired', note = :reason, closed_local = localtimestamp
  WHERE status = 'pending' AND created_at < now() - make_interval(hours => :hours)
  RETURNING id
)
UPDATE app.products p SET stock = p.stock + i.qty
FROM (SELECT sku, sum(qty)::int AS qty FROM app.order_items JOIN expired ON id = order_id GROUP BY sku) i
WHERE i.sku = p.sku;

--- daily_rollup_time write
INSERT INTO reporting.daily_sales (day, orders, revenue)
SELECT created_at::date, count(*), sum(total) FROM app.orders
WHERE status = 'paid' AND created_at >= current_date - 7
GROUP BY 1
ON CONFLICT (day) DO UPDATE SET orders = EXCLUDED.orders, revenue = EXCLUDED.revenue;
INSERT INTO job_log (job, detail) VALUES ('rollup', 'as of ' || to_char(now(), 'YYYY-MM-DD HH24"h" OF'));

--- branch_close_time autocommit
-- The branch keeps its books in its own zone, head office in the server's.
SET TIME ZONE 'Asia/Tokyo';
UPDATE app.orders SET closed_local = created_at::timestamp WHERE status = 'paid';
RESET timezone;
UPDATE app.orders SET closed_local = created_at::timestamp WHERE status = 'shipped';

--- maintenance_window_time write
SET LOCAL datestyle = 'ISO, DMY';
INSERT INTO app.sessions VALUES (100, 'migration', '03/04/2031 02:00'), (101, 'overnight', current_date + time '23:00');
DELETE FROM app.sessions WHERE expires_at < date_trunc('day', now());

--- archive_orders_time write {"keep": "90 days"}
WITH moved AS (
  DELETE FROM app.orders
  WHERE status IN ('shipped', 'cancelled') AND created_at < now() - CAST(:keep AS interval)
  RETURNING *
)
INSERT INTO archive.orders SELECT id, status, total, note, created_at, now() FROM moved ORDER BY id;

--- purge_sessions_in_batches autocommit
DO $$
DECLARE n int;
BEGIN
  LOOP
    DELETE FROM app.sessions WHERE id IN (
      SELECT id FROM app.sessions WHERE expires_at < now() ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED);
    GET DIAGNOSTICS n = ROW_COUNT;
    EXIT WHEN n = 0;
    INSERT INTO job_log (job, detail) VALUES ('purge', n || ' rows');
    RAISE NOTICE 'deleted % sessions; continuing', n;
    COMMIT;  -- let go of the row locks between batches
    PERFORM pg_sleep(0.02);
  END LOOP;
END $$;

--- create_partitions_time write
DO $do$
DECLARE m date;
BEGIN
  FOR i IN 0..1 LOOP
    m := date_trunc('month', current_date) + make_interval(months => i);
    EXECUTE format($f$CREATE TABLE IF NOT EXISTS app.%I PARTITION OF app.events FOR VALUES FROM (%L) TO (%L);$f$,
                   'events_' || to_char(m, 'YYYY_MM'), m, (m + interval '1 month')::date);
  END LOOP;
END
$do$;
INSERT INTO app.events VALUES (current_date, 'partitions ready');

--- detach_old_partition autocommit
SET lock_timeout = '5s';
ALTER TABLE app.events DETACH PARTITION app.events_2020 CONCURRENTLY;
ALTER TABLE app.events_2020 SET SCHEMA archive;
VACUUM (FREEZE, ANALYZE) archive.events_2020;

--- refresh_reports autocommit
SET statement_timeout = '2min';
SET work_mem TO '16MB';
UPDATE app.orders SET status = 'shipped' WHERE status = 'paid' AND total > 60;
REFRESH MATERIALIZED VIEW CONCURRENTLY reporting.status_totals;
INSERT INTO job_log (job, detail)
SELECT 'refresh', concat_ws(' ', status, orders, current_setting('statement_timeout'), current_setting('work_mem'))
FROM reporting.status_totals ORDER BY status;

--- nightly_vacuum autocommit
VACUUM (VERBOSE, ANALYZE) app.orders, app.order_items;
VACUUM FULL app.sessions;
REINDEX TABLE CONCURRENTLY app.products;
CREATE INDEX CONCURRENTLY IF NOT EXISTS orders_pending_idx ON app.orders (created_at) WHERE status = 'pending';
CLUSTER app.orders USING orders_pkey;
ANALYZE app.events

--- swap_sessions write
SET LOCAL lock_timeout = '3s';
LOCK TABLE app.sessions IN ACCESS EXCLUSIVE MODE;
CREATE TABLE app.sessions_new (LIKE app.sessions INCLUDING ALL);
INSERT INTO app.sessions_new SELECT * FROM app.sessions WHERE expires_at > now();
ALTER TABLE app.sessions RENAME TO sessions_old;
ALTER TABLE app.sessions_new RENAME TO sessions;
DROP TABLE app.sessions_old;

--- import_price_list write {"markup": 1.075}
CREATE TEMP TABLE staging (sku text, title text, cost numeric) ON COMMIT DROP;
INSERT INTO staging VALUES ('A-1', 'Kettle', 21.00), ('D-4', 'Baker''s tray; 12" -- steel', 9.99), ('E-5', '茶壶 🍵', 15);
MERGE INTO app.products p USING staging s ON s.sku = p.sku
WHEN MATCHED THEN UPDATE SET price = round(s.cost * :markup, 2)
WHEN NOT MATCHED THEN INSERT (sku, title, price, stock) VALUES (s.sku, s.title, round(s.cost * :markup, 2), 0);

--- snapshot_with_search_path autocommit
SET search_path TO archive, app, public;
CREATE TABLE sessions AS SELECT * FROM app.sessions WHERE id <= 4;
DELETE FROM sessions WHERE id = 1;
SELECT set_config('search_path', 'app, public', false);
DELETE FROM sessions WHERE id <= 4;
SELECT id, total INTO TEMP big_orders FROM orders WHERE total > 50;
INSERT INTO job_log (job, detail) SELECT 'snapshot', string_agg(id::text, ',' ORDER BY id) FROM big_orders;

--- standing_order autocommit {"sku": "B-2", "qty": 2}
SELECT pg_advisory_lock(hashtext('standing_order'));
INSERT INTO app.orders (status, total) SELECT 'pending', price * :qty FROM app.products WHERE sku = :sku;
INSERT INTO app.order_items VALUES (currval('app.orders_id_seq'), :sku, :qty);
UPDATE app.orders SET note = 'standing order #' || lastval() WHERE id = lastval();
INSERT INTO job_log (job, detail) SELECT 'unlock', pg_advisory_unlock(hashtext('standing_order'))::text;

--- audit_price_changes write
CREATE OR REPLACE FUNCTION app.log_price() RETURNS trigger LANGUAGE plpgsql AS $fn$
BEGIN
  -- the actor's name comes from the job; it isn't a database role
  INSERT INTO public.job_log (job, detail)
  VALUES (current_setting('app.actor'), format('%s: $%s -> $%s', NEW.sku, OLD.price, NEW.price));
  RETURN NEW;
END;
$fn$;
CREATE OR REPLACE TRIGGER log_price AFTER UPDATE OF price ON app.products FOR EACH ROW EXECUTE FUNCTION app.log_price();
SET LOCAL app.actor = 'weekly sale';
UPDATE app.products SET price = price * 0.9 WHERE tags @> '{sale}';

--- restock_procedure autocommit
CREATE OR REPLACE PROCEDURE app.restock(minimum int) LANGUAGE sql
BEGIN ATOMIC
  UPDATE app.products SET stock = CASE WHEN stock = 0 THEN minimum * 2 ELSE minimum END WHERE stock < minimum;
  INSERT INTO public.job_log (job, detail) VALUES ('restock', 'up to ' || minimum);
END;
CALL app.restock(minimum => 5);
PREPARE reserve (text, int) AS UPDATE app.products SET stock = stock - $2 WHERE sku = $1;
EXECUTE reserve('A-1', 4);
DEALLOCATE reserve;

--- tidy_catalogue write
/* Catalogue clean-up; /* was: DELETE FROM app.products; */ it's safe to rerun. */
UPDATE app.products SET title = regexp_replace(btrim(title), '\s+', ' ', 'g') WHERE title ~ '\s{2,}';
UPDATE app.products SET attrs = attrs #- '{clearance}' || '{"note": "final; no returns"}' WHERE attrs ? 'clearance';
UPDATE app.products AS "p;1" SET tags = tags[1:2] WHERE NOT "p;1".attrs ?| array['color', 'size'];
INSERT INTO job_log (job, detail) VALUES
  ('tidy', E'it\'s done;\n\tsee the log'), ('tidy', 'C:\exports\'), ('tidy', U&'caf\00E9'), ('tidy', $$50% off; that's all$$),
  ('tidy', 'first half; '
           'second half'); -- that's the last one

--- rename_sku write {"old_sku": "A-1", "new_sku": "A-100"}
SELECT pg_advisory_xact_lock(4201);
SET CONSTRAINTS ALL DEFERRED;
UPDATE app.order_items SET sku = :new_sku WHERE sku = :old_sku;
UPDATE app.products SET sku = :new_sku WHERE sku = :old_sku;

--- backfill_counters autocommit
CREATE TABLE reporting.buckets (bucket int PRIMARY KEY, hits int NOT NULL);
CREATE FUNCTION reporting.hit(n int) RETURNS int LANGUAGE sql AS
'INSERT INTO reporting.buckets VALUES ($1 / 500, 1) ON CONFLICT (bucket) DO UPDATE SET hits = buckets.hits + 1 RETURNING hits;';
SELECT reporting.hit(n) FROM generate_series(1, 12000) AS n;

--- count_tables_with_warnings autocommit
DROP TABLE IF EXISTS app.left_over_import;
DO $$
DECLARE t text; n bigint;
BEGIN
  FOREACH t IN ARRAY ARRAY['orders', 'coupons', 'sessions'] LOOP
    BEGIN
      EXECUTE 'SELECT count(*) FROM app.' || quote_ident(t) INTO n;
      INSERT INTO job_log (job, detail) VALUES ('count', t || '=' || n);
    EXCEPTION WHEN undefined_table THEN RAISE WARNING 'skipping %: %', t, SQLERRM;
    END;
  END LOOP;
END $$ LANGUAGE plpgsql;

--- settle_in_own_transaction autocommit
BEGIN ISOLATION LEVEL REPEATABLE READ;
UPDATE app.orders SET status = 'settled' WHERE status = 'paid';
INSERT INTO job_log (job, detail) VALUES ('settle', current_setting('transaction_isolation'));
COMMIT;
ANALYZE app.orders;

--- stuck_orders_report read {"minimum": 10}
SET LOCAL statement_timeout = '30s';
SELECT status, count(*), array_agg(id ORDER BY id), max(now() - created_at) AS oldest
FROM app.orders WHERE total >= :minimum GROUP BY ROLLUP (status) ORDER BY status;
EXPLAIN (COSTS OFF) SELECT * FROM app.orders WHERE status = 'pending';
TABLE reporting.status_totals ORDER BY status;

--- reserve_stock_fails write
INSERT INTO job_log (job, detail) VALUES ('reserve', 'started');
UPDATE app.orders SET status = 'reserved' WHERE status = 'pending';
UPDATE app.products SET stock = stock - 1;  -- one product is sold out
INSERT INTO job_log (job, detail) VALUES ('reserve', 'finished');

--- drop_product_at_commit_fails write
SET CONSTRAINTS ALL DEFERRED;
DELETE FROM app.products WHERE stock = 0;  -- order lines still point at it
INSERT INTO job_log (job, detail) VALUES ('discontinue', 'finished');

--- unique_index_fails autocommit
DELETE FROM app.sessions WHERE expires_at < now();
-- Two orders share a total, so this leaves an invalid index behind.
CREATE UNIQUE INDEX CONCURRENTLY orders_total_key ON app.orders (total);
INSERT INTO job_log (job, detail) VALUES ('index', 'finished');

--- statement_timeout_fails autocommit
INSERT INTO job_log (job, detail) VALUES ('slow', 'started');
SET statement_timeout = '50ms';
INSERT INTO job_log (job, detail) SELECT 'slow', 'waited' FROM pg_sleep(0.2);
INSERT INTO job_log (job, detail) VALUES ('slow', 'finished');
