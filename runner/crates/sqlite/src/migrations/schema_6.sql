-- What version 6 adds.

-- Counts of runs for charts, a row for each of the last minutes. counts: a text that records/minutes.rs of hourhand-store describes.
CREATE TABLE minutes (
  ns     INTEGER NOT NULL,
  minute INTEGER NOT NULL,
  counts TEXT NOT NULL,
  PRIMARY KEY (ns, minute)
) STRICT;

-- How many jobs wait in a lane, so that nothing counts them one by one.
ALTER TABLE lanes ADD COLUMN jobs INTEGER NOT NULL DEFAULT 0;
UPDATE lanes SET jobs = (SELECT count(*) FROM waiting WHERE waiting.lane = lanes.lane);
