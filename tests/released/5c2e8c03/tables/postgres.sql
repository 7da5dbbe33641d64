create table hourhand_receipts (
  job_key    bytea primary key,
  job        text not null,
  outcome    bytea,
  written_at timestamptz not null default now()
);
create index hourhand_receipts_written_at on hourhand_receipts (written_at);
create table hourhand_outbox (
  seq        bigint generated always as identity primary key,
  action     varchar(16) not null default 'enqueue',
  job        text not null,
  created_at timestamptz not null default clock_timestamp(),
  state      smallint not null default 0,
  sent_at    timestamptz,
  error      text,
  result     varchar(16)
);
create index hourhand_outbox_state on hourhand_outbox (state, seq);
create index hourhand_outbox_sent_at on hourhand_outbox (sent_at);
create table hourhand_received (id varchar(64) not null primary key, received_ms bigint not null);
create index hourhand_received_ms on hourhand_received (received_ms);
