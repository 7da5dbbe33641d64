-- What version 4 adds.

-- Remembered ids that clients made for jobs without one: they are the first to go when room is short.
CREATE INDEX remembered_made ON ids (ns, forget_ms) WHERE record IS NULL AND id >= 'spool-' AND id < 'spool.';

-- The clock's anchors, counted up: a boot takes a new one, and so does a wall clock that was set right. since_ms: when it was
-- taken, by the clock as it is now. The rest is there while times that the anchor `moving` gave are moved by `by_ms`, because
-- they were meant as durations (see correct.rs): those up to until_ms, in the order of the records, behind `record`.
CREATE TABLE anchors (
  one      INTEGER PRIMARY KEY CHECK (one = 1),
  anchor   INTEGER NOT NULL,
  since_ms INTEGER NOT NULL,
  moving   INTEGER,
  by_ms    INTEGER,
  until_ms INTEGER,
  record   INTEGER
) STRICT;

-- By which anchor a due time counts as a delay, or how long an id is remembered; 0 for a time of day.
ALTER TABLE waiting ADD COLUMN anchor INTEGER NOT NULL DEFAULT 0;
ALTER TABLE leases ADD COLUMN anchor INTEGER NOT NULL DEFAULT 0;
ALTER TABLE ids ADD COLUMN anchor INTEGER NOT NULL DEFAULT 0;

-- Finished jobs are listed and counted by lane: what a kind may keep is its own, whoever shares its queue. `queue` in past, its index
-- `finished` and the table `kept` are for programs of earlier versions that still have the file open: what they end becomes like the others.
ALTER TABLE past ADD COLUMN lane INTEGER;
CREATE INDEX ended ON past (lane, state, ended_ms, record) WHERE lane IS NOT NULL;
DROP INDEX expiring;
CREATE INDEX expiring ON past (lane, expire_ms) WHERE lane IS NOT NULL AND expire_ms IS NOT NULL;
CREATE TABLE kept_by_lane (
  lane  INTEGER NOT NULL,
  state TEXT NOT NULL,
  jobs  INTEGER NOT NULL,
  bytes INTEGER NOT NULL,
  PRIMARY KEY (lane, state)
) STRICT, WITHOUT ROWID;
INSERT INTO kept_by_lane SELECT jobs.lane, state, count(*), sum(bytes) FROM past JOIN jobs USING (record)
  WHERE queue IS NOT NULL GROUP BY jobs.lane, state;
UPDATE past SET lane = (SELECT lane FROM jobs WHERE jobs.record = past.record), queue = NULL WHERE queue IS NOT NULL;
CREATE TRIGGER ended_by_queue AFTER INSERT ON past WHEN new.queue IS NOT NULL BEGIN
  INSERT INTO kept_by_lane SELECT lane, new.state, 1, new.bytes FROM jobs WHERE record = new.record
    ON CONFLICT DO UPDATE SET jobs = jobs + 1, bytes = bytes + new.bytes;
  UPDATE past SET lane = (SELECT lane FROM jobs WHERE record = new.record), queue = NULL WHERE record = new.record;
END;
