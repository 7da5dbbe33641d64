-- What version 9 adds.

-- The canaries of handlers, as JSON (see canary.rs), and how often they have changed.
ALTER TABLE namespaces ADD COLUMN canaries TEXT NOT NULL DEFAULT '';
ALTER TABLE namespaces ADD COLUMN canaries_version INTEGER NOT NULL DEFAULT 0;

-- What attempts were given and what they did, for replays.
CREATE TABLE journals (
  record  INTEGER NOT NULL,
  attempt INTEGER NOT NULL,
  at_ms   INTEGER NOT NULL,
  journal BLOB NOT NULL,
  PRIMARY KEY (record, attempt)
) STRICT;
CREATE INDEX journals_age ON journals (at_ms);
