PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE customers (name text primary key);
INSERT INTO customers VALUES('ada');
INSERT INTO customers VALUES('grace');
CREATE TABLE bookings (job text not null, customer text not null references customers (name));
INSERT INTO bookings VALUES('done-sql','ada');
INSERT INTO bookings VALUES('sent-deleted','ada');
INSERT INTO bookings VALUES('member-1','ada');
INSERT INTO bookings VALUES('parent','ada');
INSERT INTO bookings VALUES('waited-for','ada');
INSERT INTO bookings VALUES('written-row','ada');
INSERT INTO bookings VALUES('written-child','ada');
INSERT INTO bookings VALUES('written','ada');
INSERT INTO bookings VALUES('written-slot@2025-11-03T09:00:09Z','ada');
INSERT INTO bookings VALUES('written-parent','ada');
CREATE TABLE hourhand_receipts (
  job_key    blob primary key,
  job        text not null,
  outcome    blob,
  written_at text not null default current_timestamp
);
INSERT INTO hourhand_receipts VALUES(X'33f54d984a31eb7c142c31cfaf9e17c578b6aa067ef50371255464213336b953','hxzrdaremvjo1ql4lk0s/138/shop/done-sql',X'7b22666f726d6174223a312c2274616b656e5f6d73223a313736323136303430313630372c22726573756c74223a2265794a6a614746755a32566b496a6f784c434a796233647a496a706265794a69623239726157356e637949364d58316466513d3d227d','2025-11-03 09:00:01');
INSERT INTO hourhand_receipts VALUES(X'ad78c0148316dc150d98aa36721342593dc75a680cc42ae8c7d8d6a2357bc894','hxzrdaremvjo1ql4lk0s/157/orders/sent-deleted',X'7b22666f726d6174223a312c2274616b656e5f6d73223a313736323136303430313633392c22726573756c74223a2265794a6a614746755a32566b496a6f784c434a796233647a496a706265794a69623239726157356e637949364d58316466513d3d227d','2025-11-03 09:00:01');
INSERT INTO hourhand_receipts VALUES(X'f15e2f61b277525625df81107e718ce2c2329e9a825cbc96a8b4e09a2bdaedbc','hxzrdaremvjo1ql4lk0s/149/shop/member-1',X'7b22666f726d6174223a312c2274616b656e5f6d73223a313736323136303430313831322c22726573756c74223a2265794a6a614746755a32566b496a6f784c434a796233647a496a706265794a69623239726157356e637949364d58316466513d3d227d','2025-11-03 09:00:01');
INSERT INTO hourhand_receipts VALUES(X'863f6fb93c73b6f7a376524220d76bbf845e22243ecaa28951429ad9123d7087','hxzrdaremvjo1ql4lk0s/143/shop/parent',X'7b22666f726d6174223a312c2274616b656e5f6d73223a313736323136303430343238332c22726573756c74223a2265794a686448526c62584230496a6f784c434a7a64475677637949365733736959326868626d646c5a4349364d53776959323973645731756379493657313073496d786863335266615751694f6a5173496e4a7664334d694f6c74646653776964334a706448526c6269316a61476c735a434a6466513d3d222c226a6f6273223a5b7b226b696e64223a22626f6f6b222c227175657565223a22626f6f6b222c226964223a227772697474656e2d6368696c64222c227072696f72697479223a226e6f726d616c222c22647565223a7b22696e223a307d2c226d61785f617474656d707473223a6e756c6c2c2274696d656f75745f6d73223a6e756c6c2c226d657461223a5b5b22686f757268616e642e6465707468222c2231225d2c5b22686f757268616e642e706172656e74222c2273686f702f706172656e74225d5d2c227061796c6f6164223a2265794a6a64584e306232316c6369493665794a755957316c496a6f6959575268496e3139227d5d7d','2025-11-03 09:00:04');
INSERT INTO hourhand_receipts VALUES(X'1820a4e7fee5734a3f7f98da61b2fe1cc94ee47f09354bb02049f94e2886eed6','hxzrdaremvjo1ql4lk0s/178/shop/waited-for',X'7b22666f726d6174223a312c2274616b656e5f6d73223a313736323136303430363034302c22726573756c74223a2265794a6a614746755a32566b496a6f784c434a796233647a496a706265794a69623239726157356e637949364d58316466513d3d227d','2025-11-03 09:00:06');
INSERT INTO hourhand_receipts VALUES(X'b8bca5f2c0d04a674705e878b37e4c51dda2a4abf381a539ef24ed3f93edbc71','hxzrdaremvjo1ql4lk0s/158/book/written-row',X'7b22666f726d6174223a312c2274616b656e5f6d73223a313736323136303431363232302c22726573756c74223a2265794a6a614746755a32566b496a6f784c434a796233647a496a706265794a69623239726157356e637949364d58316466513d3d227d','2025-11-03 09:00:16');
INSERT INTO hourhand_receipts VALUES(X'f7850e1ce8bc8da10cd1f087f78b58ee686b7b9fd4d3624dbcae3dd2267fdca0','hxzrdaremvjo1ql4lk0s/174/book/written-child',X'7b22666f726d6174223a312c2274616b656e5f6d73223a313736323136303431363233372c22726573756c74223a2265794a6a614746755a32566b496a6f784c434a796233647a496a706265794a69623239726157356e637949364d58316466513d3d227d','2025-11-03 09:00:16');
INSERT INTO hourhand_receipts VALUES(X'0a10c08a6ccd8e7928f088decd0031f964d98ec25864429860cc80dd0869a9da','hxzrdaremvjo1ql4lk0s/198/book/written',X'7b22666f726d6174223a312c2274616b656e5f6d73223a313736323136303431363237302c22726573756c74223a2265794a6a614746755a32566b496a6f784c434a796233647a496a706265794a69623239726157356e637949364d58316466513d3d227d','2025-11-03 09:00:16');
INSERT INTO hourhand_receipts VALUES(X'0bdcb3d9be50137ee6c501885250ad34bb49c21aa28b0e055ce32fafdec8744b','hxzrdaremvjo1ql4lk0s/201/book/written-slot@2025-11-03T09:00:09Z',X'7b22666f726d6174223a312c2274616b656e5f6d73223a313736323136303431363238342c22726573756c74223a2265794a6a614746755a32566b496a6f784c434a796233647a496a706265794a69623239726157356e637949364d58316466513d3d227d','2025-11-03 09:00:16');
INSERT INTO hourhand_receipts VALUES(X'b573c5476d22a00938e1c0bfd9d60433f52fb3d860b6d14af3e63e5219507e06','hxzrdaremvjo1ql4lk0s/199/book/written-parent',X'7b22666f726d6174223a312c2274616b656e5f6d73223a313736323136303431373131362c22726573756c74223a2265794a686448526c62584230496a6f784c434a7a64475677637949365733736959326868626d646c5a4349364d53776959323973645731756379493657313073496d786863335266615751694f6a45774c434a796233647a496a706258583073496d4e6f6157786b4c57396d4c584a6c59325670634851695858303d222c226a6f6273223a5b7b226b696e64223a22626f6f6b222c227175657565223a22626f6f6b222c226964223a226368696c642d6f662d72656365697074222c227072696f72697479223a226e6f726d616c222c22647565223a7b22696e223a317d2c226d61785f617474656d707473223a6e756c6c2c2274696d656f75745f6d73223a6e756c6c2c226d657461223a5b5b22686f757268616e642e6465707468222c2231225d2c5b22686f757268616e642e706172656e74222c22626f6f6b2f7772697474656e2d706172656e74225d5d2c227061796c6f6164223a2265794a6a64584e306232316c6369493665794a755957316c496a6f6959575268496e3139227d5d7d','2025-11-03 09:00:17');
CREATE TABLE hourhand_outbox (
  seq        integer primary key autoincrement,
  action     text not null default 'enqueue',
  job        text not null,
  created_at text not null default (strftime('%Y-%m-%d %H:%M:%f', 'now')),
  state      integer not null default 0,
  sent_at    text,
  error      text
);
INSERT INTO hourhand_outbox VALUES(1,'enqueue','{"kind": "book", "id": "sent-deleted", "queue": "orders", "payload": {"customer": {"name": "ada"}}}','2025-11-03 09:00:01.227',1,'2025-11-03 09:00:01.498',NULL);
INSERT INTO hourhand_outbox VALUES(2,'enqueue','{"kind": "book", "id": "written-row", "queue": "book", "payload": {"customer": {"name": "ada"}}}','2025-11-03 09:00:01.229',1,'2025-11-03 09:00:01.498',NULL);
INSERT INTO hourhand_outbox VALUES(3,'enqueue','{"kind": "book", "id": "sent-cancelled", "queue": "orders", "payload": {"customer": {"name": "ada"}}, "at": "2090-01-01T00:00:00.000Z"}','2025-11-03 09:00:01.230',1,'2025-11-03 09:00:01.498',NULL);
INSERT INTO hourhand_outbox VALUES(4,'enqueue','{"kind": "book", "id": "sent-moved", "queue": "orders", "payload": {"customer": {"name": "ada"}}, "at": "2090-01-01T00:00:00.000Z"}','2025-11-03 09:00:01.231',1,'2025-11-03 09:00:01.498',NULL);
INSERT INTO hourhand_outbox VALUES(5,'enqueue','{"kind": "book", "id": "sent-to-cancel", "queue": "orders", "payload": {"customer": {"name": "ada"}}, "at": "2090-01-01T00:00:00.000Z"}','2025-11-03 09:00:01.233',1,'2025-11-03 09:00:01.498',NULL);
INSERT INTO hourhand_outbox VALUES(6,'enqueue','{"kind": "book", "id": "sent-to-move", "queue": "orders", "payload": {"customer": {"name": "ada"}}, "at": "2090-01-01T00:00:00.000Z"}','2025-11-03 09:00:01.234',1,'2025-11-03 09:00:01.498',NULL);
INSERT INTO hourhand_outbox VALUES(7,'cancel','{"id": "sent-cancelled"}','2025-11-03 09:00:01.236',1,'2025-11-03 09:00:01.498',NULL);
INSERT INTO hourhand_outbox VALUES(8,'reschedule','{"id": "sent-moved", "at": "2091-01-01T00:00:00Z"}','2025-11-03 09:00:01.237',1,'2025-11-03 09:00:01.498',NULL);
INSERT INTO hourhand_outbox VALUES(9,'enqueue','{"kind": "report", "id": "refused", "queue": "orders"}','2025-11-03 09:00:01.238',2,NULL,'kind: got report: add it to outbox.kinds in hourhand.toml; expected one of book, notify');
INSERT INTO hourhand_outbox VALUES(10,'enqueue','{"kind": "book", "id": "unread", "queue": "orders", "payload": {"customer": {"name": "ada"}}, "delay": "30m"}','2025-11-03 09:00:17.373',0,NULL,NULL);
INSERT INTO hourhand_outbox VALUES(11,'enqueue','{"kind": "book", "queue": "orders", "payload": {"customer": {"name": "ada"}}}','2025-11-03 09:00:17.374',0,NULL,NULL);
INSERT INTO hourhand_outbox VALUES(12,'enqueue','{"kind": "book", "id": "unread-pair", "queue": "orders", "payload": {"customer": {"name": "ada"}}, "at": "2090-01-01T00:00:00.000Z"}','2025-11-03 09:00:17.376',0,NULL,NULL);
INSERT INTO hourhand_outbox VALUES(13,'cancel','{"id": "unread-pair"}','2025-11-03 09:00:17.377',0,NULL,NULL);
INSERT INTO hourhand_outbox VALUES(14,'enqueue','{"kind": "book", "id": "unread-moved", "queue": "orders", "payload": {"customer": {"name": "ada"}}, "delay": "30m"}','2025-11-03 09:00:17.378',0,NULL,NULL);
INSERT INTO hourhand_outbox VALUES(15,'reschedule','{"id": "unread-moved", "at": "2090-01-01T00:00:00.000Z"}','2025-11-03 09:00:17.379',0,NULL,NULL);
INSERT INTO hourhand_outbox VALUES(16,'cancel','{"id": "sent-to-cancel", "queue": "orders"}','2025-11-03 09:00:17.381',0,NULL,NULL);
INSERT INTO hourhand_outbox VALUES(17,'reschedule','{"id": "sent-to-move", "delay": "1h", "kind": "book"}','2025-11-03 09:00:17.385',0,NULL,NULL);
DELETE FROM sqlite_sequence;
INSERT INTO sqlite_sequence VALUES('hourhand_outbox',17);
CREATE INDEX hourhand_receipts_written_at on hourhand_receipts (written_at);
CREATE INDEX hourhand_outbox_state on hourhand_outbox (state, seq);
CREATE INDEX hourhand_outbox_sent_at on hourhand_outbox (sent_at);
COMMIT;
