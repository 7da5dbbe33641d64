create type thing_state as enum ('new', 'done');
create table things (
  id     bigint primary key,
  token  uuid not null default '6f1b0c1e-8f0a-4c7e-9d55-0123456789ab',
  state  thing_state not null default 'new',
  price  numeric(12, 2) not null default 12.50,
  tags   text[] not null default '{a,"b c"}',
  prefs  jsonb not null default '{"lang": "de"}',
  due    timestamptz not null default '2027-03-28 01:30:00.123456+00',
  note   text,
  visits integer not null default 0
);
insert into things (id) values (1), (2), (3), (4);
