create table hourhand_receipts (
  job_key    binary(32) primary key,
  job        text not null,
  outcome    longblob,
  written_at timestamp not null default current_timestamp,
  index hourhand_receipts_written_at (written_at)
) engine = InnoDB, character set = utf8mb4;
create table hourhand_outbox (
  seq        bigint not null auto_increment primary key,
  action     varchar(16) not null default 'enqueue',
  job        mediumtext not null,
  created_at timestamp(3) not null default current_timestamp(3),
  state      smallint not null default 0,
  sent_at    timestamp(3) null,
  error      text,
  result     varchar(16),
  index hourhand_outbox_state (state, seq),
  index hourhand_outbox_sent_at (sent_at)
) engine = InnoDB, character set = utf8mb4;
create table hourhand_received (id varchar(64) not null primary key, received_ms bigint not null);
create index hourhand_received_ms on hourhand_received (received_ms);
