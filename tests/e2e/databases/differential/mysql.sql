--- fixture
SET NAMES utf8mb4;
DROP DATABASE IF EXISTS archive;
CREATE DATABASE archive CHARACTER SET utf8mb4;
DROP VIEW IF EXISTS open_orders;
DROP PROCEDURE IF EXISTS purge_sessions;
DROP PROCEDURE IF EXISTS stock_report;
DROP PROCEDURE IF EXISTS checked_payout;
DROP FUNCTION IF EXISTS count_hit;
DROP TABLE IF EXISTS order_items, orders, products, sessions, sessions_new, sessions_old, events, daily_sales, job_log, buckets;
CREATE TABLE job_log (id INT AUTO_INCREMENT PRIMARY KEY, job VARCHAR(40) NOT NULL, detail VARCHAR(200)) CHARSET utf8mb4;
CREATE TABLE products (
  sku VARCHAR(10) PRIMARY KEY, title VARCHAR(40) NOT NULL, price DECIMAL(10,2) NOT NULL,
  stock INT NOT NULL, `rank` INT, attrs JSON, CONSTRAINT stock_not_negative CHECK (stock >= 0)) CHARSET utf8mb4;
CREATE TABLE orders (
  id INT AUTO_INCREMENT PRIMARY KEY, status VARCHAR(12) NOT NULL, total DECIMAL(10,2) NOT NULL, note VARCHAR(100),
  created_at TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP, closed_local DATETIME) CHARSET utf8mb4;
CREATE TABLE order_items (
  order_id INT NOT NULL, sku VARCHAR(10) NOT NULL, qty INT NOT NULL, PRIMARY KEY (order_id, sku),
  FOREIGN KEY (order_id) REFERENCES orders (id) ON DELETE CASCADE, FOREIGN KEY (sku) REFERENCES products (sku)) CHARSET utf8mb4;
CREATE TABLE sessions (id INT PRIMARY KEY, token VARCHAR(20) NOT NULL, expires_at DATETIME NOT NULL) CHARSET utf8mb4;
CREATE TABLE events (day DATE NOT NULL, kind VARCHAR(20) NOT NULL) CHARSET utf8mb4
PARTITION BY RANGE COLUMNS (day) (PARTITION p2020 VALUES LESS THAN ('2021-01-01'), PARTITION pmax VALUES LESS THAN (MAXVALUE));
CREATE TABLE daily_sales (day DATE PRIMARY KEY, orders INT NOT NULL, revenue DECIMAL(12,2) NOT NULL);
CREATE TABLE archive.orders LIKE orders;
INSERT INTO products VALUES
  ('A-1', 'Kettle', 24.90, 12, NULL, '{"color": "red", "clearance": true}'),
  ('B-2', '  Desk   lamp ', 39.00, 3, NULL, '{"size": "M"}'), ('C-3', 'Café mug', 7.45, 0, NULL, NULL);
INSERT INTO orders (status, total, created_at) VALUES
  ('pending', 49.80, NOW() - INTERVAL 2 HOUR), ('pending', 39.00, NOW() - INTERVAL 20 HOUR),
  ('pending', 7.45, NOW() - INTERVAL 28 HOUR), ('paid', 63.90, NOW() - INTERVAL 5 HOUR),
  ('paid', 24.90, NOW() - INTERVAL 13 HOUR), ('paid', 78.00, NOW() - INTERVAL 45 HOUR),
  ('shipped', 14.90, NOW() - INTERVAL 100 DAY), ('cancelled', 39.00, NOW() - INTERVAL 200 DAY);
INSERT INTO order_items VALUES (1, 'A-1', 2), (2, 'B-2', 1), (3, 'C-3', 1), (4, 'A-1', 1), (4, 'B-2', 1), (7, 'C-3', 2);
INSERT INTO sessions VALUES
  (1, 'tok-1', NOW() - INTERVAL 72 HOUR), (2, 'tok-2', NOW() - INTERVAL 50 HOUR), (3, 'tok-3', NOW() - INTERVAL 30 HOUR),
  (4, 'tok-4', NOW() - INTERVAL 6 HOUR), (5, 'tok-5', NOW() - INTERVAL 2 HOUR), (6, 'tok-6', NOW() + INTERVAL 2 HOUR),
  (7, 'tok-7', NOW() + INTERVAL 6 HOUR), (8, 'tok-8', NOW() + INTERVAL 48 HOUR);
INSERT INTO events VALUES ('2020-03-01', 'login'), ('2020-11-15', 'checkout'), (CURDATE(), 'login');
INSERT INTO daily_sales VALUES ('2020-01-01', 4, 120.00), (CURDATE(), 0, 0);

--- expire_orders_time write {"hours": 24, "reason": "wasn't paid; expired"}
# Unpaid orders don't stay open for ever.
UPDATE orders SET status = 'expired', note = :reason, closed_local = NOW()
WHERE status = 'pending' AND created_at < NOW() - INTERVAL :hours HOUR;
INSERT INTO job_log (job, detail) VALUES ('expire', CONCAT(ROW_COUNT(), ' orders'));

--- expire_sessions_time write {"batch": 100}
DELETE FROM sessions WHERE expires_at < NOW() ORDER BY id LIMIT :batch;
SET @gone = ROW_COUNT();
INSERT INTO job_log (job, detail) VALUES ('sessions', CONCAT(@gone, ' gone at ', DATE_FORMAT(NOW(), '%Y-%m-%d %Hh')));

--- daily_rollup_time write
INSERT INTO daily_sales (day, orders, revenue)
SELECT DATE(created_at), COUNT(*), SUM(total) FROM orders
WHERE status = 'paid' AND created_at >= CURDATE() - INTERVAL 7 DAY
GROUP BY DATE(created_at)
ON DUPLICATE KEY UPDATE orders = VALUES(orders), revenue = VALUES(revenue);
REPLACE INTO sessions VALUES (100, 'report', FROM_UNIXTIME(1900000800));

--- branch_close_time autocommit
-- The branch keeps its books in its own zone, head office in the server's.
SET @old_zone = @@session.time_zone, time_zone = '+09:00';
UPDATE orders SET closed_local = created_at WHERE status = 'paid';
SET time_zone = @old_zone;
UPDATE orders SET closed_local = created_at WHERE status = 'shipped';

--- add_partition_time autocommit
SET @next = DATE_FORMAT(CURDATE() + INTERVAL 1 MONTH, '%Y-%m-01');
SET @ddl = CONCAT('ALTER TABLE events REORGANIZE PARTITION pmax INTO (PARTITION p', DATE_FORMAT(CURDATE(), '%Y%m'),
                  ' VALUES LESS THAN (''', @next, '''), PARTITION pmax VALUES LESS THAN (MAXVALUE))');
PREPARE stmt FROM @ddl;
EXECUTE stmt;
DEALLOCATE PREPARE stmt;
CREATE TABLE archive.events_2020 AS SELECT * FROM events PARTITION (p2020);
ALTER TABLE events DROP PARTITION p2020;

--- archive_orders write {"days": 90}
SET @cutoff := NOW() - INTERVAL :days DAY;
INSERT INTO archive.orders SELECT * FROM orders WHERE status IN ('shipped', 'cancelled') AND created_at < @cutoff;
DELETE o FROM orders AS o JOIN archive.orders AS a ON a.id = o.id;

--- purge_sessions_in_batches autocommit
DROP PROCEDURE IF EXISTS purge_sessions;
DELIMITER $$
CREATE PROCEDURE purge_sessions(IN batch INT)
BEGIN
  DECLARE n INT;
  batches: LOOP
    DELETE FROM sessions WHERE expires_at < NOW() ORDER BY id LIMIT batch;
    SET n = ROW_COUNT();
    IF n = 0 THEN LEAVE batches; END IF;
    INSERT INTO job_log (job, detail) VALUES ('purge', CONCAT(n, ' rows'));
    DO SLEEP(0.02);
  END LOOP batches;
END$$
DELIMITER ;
CALL purge_sessions(2);

--- nightly_optimize autocommit
ANALYZE TABLE orders, order_items;
OPTIMIZE NO_WRITE_TO_BINLOG TABLE sessions;
CHECK TABLE products QUICK;
ALTER TABLE events ANALYZE PARTITION pmax;
ALTER TABLE orders ADD INDEX by_status (status, created_at), ALGORITHM=INPLACE, LOCK=NONE

--- swap_sessions autocommit
SET SESSION lock_wait_timeout = 5;
CREATE TABLE sessions_new LIKE sessions;
INSERT INTO sessions_new SELECT * FROM sessions WHERE expires_at > NOW();
RENAME TABLE sessions TO sessions_old, sessions_new TO sessions;
RENAME TABLE sessions_old TO archive.sessions;
INSERT INTO job_log (job, detail) VALUES ('swap', CONCAT('waited at most ', @@lock_wait_timeout));

--- import_price_list write {"markup": 1.075}
CREATE TEMPORARY TABLE staging (sku VARCHAR(10), title VARCHAR(40), cost DECIMAL(10,2)) CHARSET utf8mb4;
INSERT INTO staging VALUES ('A-1', 'Kettle', 21.00), ('D-4', 'Baker''s tray; 12" -- steel', 9.99), ('E-5', '茶壶', 15);
INSERT INTO products (sku, title, price, stock)
SELECT sku, title, ROUND(cost * :markup, 2), 0 FROM staging
ON DUPLICATE KEY UPDATE price = VALUES(price);
DROP TEMPORARY TABLE staging;

--- use_archive autocommit
USE archive;
INSERT INTO orders SELECT * FROM shop.orders WHERE status = 'cancelled';
UPDATE orders SET note = CONCAT('kept in ', DATABASE());
USE shop;
DELETE FROM orders WHERE status = 'cancelled';

--- standing_order write {"sku": "B-2", "qty": 2}
INSERT INTO orders (status, total) SELECT 'pending', price * :qty FROM products WHERE sku = :sku;
INSERT INTO order_items VALUES (LAST_INSERT_ID(), :sku, :qty);
SELECT stock INTO @in_stock FROM products WHERE sku = :sku FOR UPDATE;
UPDATE orders SET note = CONCAT('standing order #', id, ', ', @in_stock, ' in stock') WHERE id = LAST_INSERT_ID();

--- rank_products_with_lock autocommit
SELECT GET_LOCK('shop.rank_products', 5) INTO @locked;
SET @n := 0;
UPDATE products SET `rank` = (@n := @n + 1) WHERE @locked = 1 ORDER BY price DESC;
INSERT INTO job_log (job, detail) VALUES ('rank', CONCAT(@n, ' ranked, released ', RELEASE_LOCK('shop.rank_products')));

--- recount_under_table_locks autocommit
LOCK TABLES products WRITE, order_items AS i READ, job_log WRITE;
UPDATE products SET stock = stock + (SELECT COALESCE(SUM(qty), 0) FROM order_items AS i WHERE i.sku = products.sku);
INSERT INTO job_log (job, detail) VALUES ('recount', ROW_COUNT());
UNLOCK TABLES;
TRUNCATE TABLE daily_sales;

--- audit_price_changes autocommit
DELIMITER //
CREATE TRIGGER log_price AFTER UPDATE ON products FOR EACH ROW
BEGIN
  -- the actor's name comes from the job; it isn't a database user
  IF NOT (NEW.price <=> OLD.price) THEN
    INSERT INTO job_log (job, detail) VALUES (@actor, CONCAT(NEW.sku, ': ', OLD.price, ' -> ', NEW.price));
  END IF;
END //
DELIMITER ;
SET @actor = 'weekly sale';
UPDATE products SET price = ROUND(price * 0.9, 2) WHERE stock > 0;

--- lenient_legacy_import write
-- The old feed has over-long titles and units in its numbers.
SET SESSION sql_mode = '';
INSERT INTO products (sku, title, price, stock) VALUES ('L-1', REPEAT('long ', 20), '12.50 EUR', '7 pcs');
SET @warnings = @@warning_count;
INSERT IGNORE INTO products (sku, title, price, stock) VALUES ('A-1', 'Duplicate', 1, 1);
SHOW WARNINGS;
INSERT INTO job_log (job, detail) VALUES ('legacy', CONCAT(@warnings, ' warnings'));

--- ansi_mode_export write
SET SESSION sql_mode = CONCAT(@@sql_mode, ',ANSI_QUOTES,PIPES_AS_CONCAT,NO_BACKSLASH_ESCAPES');
UPDATE "orders" SET "note" = 'C:\exports\' || "id" || '.csv' WHERE "status" = 'paid';
INSERT INTO job_log (job, detail) VALUES ('export', 'written to C:\new\');
INSERT INTO job_log (job, detail) VALUES ('export', 'finished; 3 files');

--- tidy_catalogue write
/* Catalogue clean-up; it's safe to rerun. */
UPDATE products SET title = REGEXP_REPLACE(TRIM(title), '\\s+', ' ') WHERE title REGEXP '\\s{2,}'; # don't touch the rest;
UPDATE products AS `p;1` SET attrs = JSON_REMOVE(attrs, '$.clearance') WHERE JSON_CONTAINS_PATH(`p;1`.attrs, 'one', '$.clearance');
UPDATE products SET stock = stock--1 WHERE stock MOD 2 = 0 || price > 100;
INSERT INTO job_log (job, detail) VALUES
  ('tidy', 'it\'s done;\n\tsee the log'), ('tidy', "a \"quoted\" word; # not a comment"), ('tidy', 'C:\\exports\\'),
  ('tidy', 'really? ' 'yes'), ('tidy', x'6f6b'), ('tidy', 7 DIV 2); -- that's the last one

--- reload_reference_data autocommit
/*!40101 SET NAMES utf8mb4 */;
/*!40014 SET @OLD_FOREIGN_KEY_CHECKS=@@FOREIGN_KEY_CHECKS, FOREIGN_KEY_CHECKS=0 */;
TRUNCATE TABLE `products`;
INSERT INTO `products` (`sku`,`title`,`price`,`stock`) VALUES ('A-1','Kettle',25.90,20),('B-2','Desk lamp',41.00,5),('C-3','Tea mug 🍵',7.95,40);
/*!40014 SET FOREIGN_KEY_CHECKS=@OLD_FOREIGN_KEY_CHECKS */;
CREATE OR REPLACE SQL SECURITY INVOKER VIEW open_orders AS SELECT id, total FROM orders WHERE status = 'pending';
INSERT INTO job_log (job, detail) SELECT 'reload', CONCAT(COUNT(*), ' open, checks ', @@foreign_key_checks) FROM open_orders;

--- backfill_counters autocommit
CREATE TABLE buckets (bucket INT PRIMARY KEY, hits INT NOT NULL) ENGINE=MEMORY;
DELIMITER ;;
CREATE FUNCTION count_hit(n INT) RETURNS INT MODIFIES SQL DATA
BEGIN
  INSERT INTO buckets VALUES (n DIV 500, 1) ON DUPLICATE KEY UPDATE hits = hits + 1;
  RETURN n;
END;;
DELIMITER ;
WITH RECURSIVE d (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM d WHERE n < 109)
SELECT count_hit(a.n * 110 + b.n) FROM d AS a CROSS JOIN d AS b;

--- report_procedure_with_results autocommit
DELIMITER //
CREATE PROCEDURE stock_report(IN minimum INT, OUT low INT)
BEGIN
  SELECT sku, stock FROM products ORDER BY sku;
  SELECT status, COUNT(*) FROM orders GROUP BY status;
  SELECT COUNT(*) INTO low FROM products WHERE stock < minimum;
END//
DELIMITER ;
CALL stock_report(5, @low);
INSERT INTO job_log (job, detail) VALUES ('stock', CONCAT(@low, ' products low'));

--- settle_in_own_transaction autocommit
SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED;
START TRANSACTION;
UPDATE orders SET status = IF(total > 50, 'settled', status) WHERE status = 'paid';
INSERT INTO job_log (job, detail) VALUES ('settle', CONCAT(ROW_COUNT(), ' changed'));
COMMIT;

--- stuck_orders_report read {"minimum": 10}
SELECT status, COUNT(*), GROUP_CONCAT(id ORDER BY id SEPARATOR ';'), MAX(TIMESTAMPDIFF(HOUR, created_at, NOW())) AS oldest
FROM orders WHERE total >= :minimum GROUP BY status WITH ROLLUP;
SHOW COLUMNS FROM orders;
-- By the key, because the plan of a scan has an estimate of its rows, which varies.
EXPLAIN SELECT * FROM orders WHERE id = 3;

--- reserve_stock_fails write
INSERT INTO job_log (job, detail) VALUES ('reserve', 'started');
UPDATE orders SET status = 'reserved' WHERE status = 'pending';
UPDATE products SET stock = stock - 1;  -- one product is sold out
INSERT INTO job_log (job, detail) VALUES ('reserve', 'finished');

--- strict_import_fails autocommit
DELETE FROM sessions WHERE id <= 2;
INSERT INTO sessions VALUES (20, 'short', '2031-01-01 00:00:00'), (21, REPEAT('x', 50), '2031-01-01 00:00:00');
INSERT INTO job_log (job, detail) VALUES ('import', 'finished');

--- payout_signal_fails autocommit
DELIMITER $$
CREATE PROCEDURE checked_payout()
BEGIN
  UPDATE orders SET status = 'paid_out' WHERE status = 'paid';
  SELECT SUM(total) FROM orders WHERE status = 'paid_out';
  IF EXISTS (SELECT 1 FROM orders WHERE status = 'pending') THEN
    SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'orders still pending; payout stopped';
  END IF;
END$$
DELIMITER ;
CALL checked_payout();
INSERT INTO job_log (job, detail) VALUES ('payout', 'finished');
