-- What version 7 adds.

-- Schedules. version: a number of the sequence. wake_ms: when a runner is to look after it, NULL for never.
CREATE TABLE schedules (
  ns      INTEGER NOT NULL,
  name    TEXT NOT NULL,
  version INTEGER NOT NULL,
  wake_ms INTEGER,
  record  TEXT NOT NULL,
  PRIMARY KEY (ns, name)
) STRICT;
CREATE INDEX schedules_wake ON schedules (ns, wake_ms) WHERE wake_ms IS NOT NULL;

-- The last heartbeat of any runner, and the last time without one (see records/schedules.rs of hourhand-store).
ALTER TABLE namespaces ADD COLUMN lived_ms INTEGER;
ALTER TABLE namespaces ADD COLUMN away_from_ms INTEGER;
ALTER TABLE namespaces ADD COLUMN away_to_ms INTEGER;
