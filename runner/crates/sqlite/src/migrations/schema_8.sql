-- What version 8 adds: keys of jobs, and limits over all runners.
--
-- Jobs with a key wait in lanes of their own: their numbers are below 0, and their kinds end with `.-`. `waiting` has them like all others. Claims
-- take only what `openings` has: of each key the one job that may start next. A gate is `o<queue>/<key>` for an ordering key, `l<lane>/<key>` for
-- one with limits, `b<ns>/<batch>` for the jobs that come after a batch, or `k<ns>/<kind>`. All of it but `limits` and `rests` follows from the jobs.
--
-- The rules are in triggers of views: an insert into one says what has happened to a job (see gates.rs). Tables that all jobs go through have no
-- triggers, because those cost every job a few microseconds.

CREATE TABLE keyed (
  record INTEGER PRIMARY KEY,
  gate   TEXT NOT NULL
) STRICT;

-- The waiting jobs of each key, in order. later: 0 for the job that comes first whatever is due: it has run, and keeps its ordering key.
CREATE TABLE lines (
  gate   TEXT NOT NULL,
  later  INTEGER NOT NULL,
  due_ms INTEGER NOT NULL,
  place  INTEGER NOT NULL,
  record INTEGER NOT NULL UNIQUE,
  lane   INTEGER NOT NULL,
  part   INTEGER NOT NULL,
  PRIMARY KEY (gate, later, due_ms, place)
) STRICT, WITHOUT ROWID;

-- The first job of each line, while its gate has a free place. at_ms: when it may start; later than it is due if a rate says so.
CREATE TABLE openings (
  lane   INTEGER NOT NULL,
  part   INTEGER NOT NULL,
  at_ms  INTEGER NOT NULL,
  place  INTEGER NOT NULL,
  due_ms INTEGER NOT NULL,
  record INTEGER NOT NULL,
  gate   TEXT NOT NULL UNIQUE,
  PRIMARY KEY (lane, part, at_ms, place)
) STRICT, WITHOUT ROWID;

-- Which jobs have a place in the gate of their key: those with a lease, and dead letters that keep their ordering key.
CREATE TABLE places (
  gate   TEXT NOT NULL,
  record INTEGER NOT NULL UNIQUE,
  PRIMARY KEY (gate, record)
) STRICT, WITHOUT ROWID;

-- The limits of each key: jobs at once, microseconds between two starts, how many may come at once, and whether a dead letter keeps its ordering
-- key. Claims note what the kind's manifest says.
CREATE TABLE limits (
  lane        INTEGER PRIMARY KEY,
  most        INTEGER,
  interval_us INTEGER,
  burst       INTEGER NOT NULL,
  dead_keeps  INTEGER NOT NULL
) STRICT;

-- When a gate has rested from its starts, in microseconds: from then on, its rate allows a whole burst.
CREATE TABLE rests (
  gate      TEXT PRIMARY KEY,
  rested_us INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX rested ON rests (rested_us);

-- The jobs of a batch that have not ended, and how the others ended.
CREATE TABLE members (
  record INTEGER PRIMARY KEY,
  gate   TEXT NOT NULL
) STRICT;
CREATE INDEX members_of ON members (gate);
CREATE TABLE batches (
  gate      TEXT PRIMARY KEY,
  completed INTEGER NOT NULL DEFAULT 0,
  dead      INTEGER NOT NULL DEFAULT 0,
  cancelled INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID;

-- The gate of the job's kind, if that has a limit over all runners; and the lanes that wait for a place in it.
ALTER TABLE leases ADD COLUMN gate TEXT;
CREATE INDEX limited ON leases (gate) WHERE gate IS NOT NULL;
CREATE TABLE held_back (
  gate TEXT NOT NULL,
  lane INTEGER NOT NULL,
  PRIMARY KEY (gate, lane)
) STRICT, WITHOUT ROWID;

-- An insert into this view shows the first job of a line, if a place is free.
CREATE VIEW changed_gates AS SELECT gate FROM openings;
CREATE TRIGGER gate_changed INSTEAD OF INSERT ON changed_gates BEGIN
  DELETE FROM openings WHERE gate = new.gate;
  INSERT INTO openings
    SELECT job.lane, part, max(due_ms, ifnull((rested_us - (burst - 1) * interval_us + 999) / 1000, 0)), place, due_ms, record, job.gate
    FROM (SELECT * FROM lines WHERE gate = new.gate ORDER BY later, due_ms, place LIMIT 1) AS job
    LEFT JOIN limits ON limits.lane = job.lane AND job.gate LIKE 'l%' LEFT JOIN rests ON rests.gate = job.gate
    WHERE CASE substr(job.gate, 1, 1)
      WHEN 'b' THEN NOT EXISTS (SELECT 1 FROM members WHERE gate = new.gate)
      ELSE (SELECT count(*) FROM places WHERE gate = new.gate) < CASE substr(job.gate, 1, 1) WHEN 'o' THEN 1 ELSE ifnull(most, 1 << 60) END
    END;
END;
-- The payload of a job that comes after a batch has the numbers of that.
CREATE TRIGGER batch_has_ended AFTER INSERT ON openings WHEN new.gate LIKE 'b%' BEGIN
  UPDATE jobs SET payload = (SELECT CAST(json_object('batch', substr(new.gate, instr(new.gate, '/') + 1),
    'jobs', ifnull(sum(completed + dead + cancelled), 0), 'completed', ifnull(sum(completed), 0), 'dead', ifnull(sum(dead), 0), 'cancelled', ifnull(sum(cancelled), 0)) AS BLOB)
    FROM batches WHERE gate = new.gate)
  WHERE record = new.record AND (length(payload) = 0 OR EXISTS (SELECT 1 FROM batches WHERE gate = new.gate));
END;
CREATE TRIGGER member_joins AFTER INSERT ON members BEGIN
  INSERT INTO changed_gates VALUES (new.gate);
END;
CREATE TRIGGER member_leaves AFTER DELETE ON members BEGIN
  INSERT INTO changed_gates VALUES (old.gate);
END;
CREATE VIEW ended_members AS SELECT record, state FROM past;
CREATE TRIGGER member_ends INSTEAD OF INSERT ON ended_members BEGIN
  INSERT INTO batches (gate, completed, dead, cancelled)
    SELECT gate, new.state = 'c', new.state = 'd', new.state = 'x' FROM members WHERE record = new.record
    ON CONFLICT DO UPDATE SET completed = completed + excluded.completed, dead = dead + excluded.dead, cancelled = cancelled + excluded.cancelled;
  DELETE FROM members WHERE record = new.record;
END;
CREATE TRIGGER job_may_start AFTER INSERT ON openings BEGIN
  INSERT INTO wakes (ns, lane, due_ms) SELECT ns, lane, new.at_ms FROM lanes JOIN queues USING (queue) WHERE lane = new.lane;
END;
-- A lease of a kind with a limit over all runners has ended.
CREATE VIEW free_places AS SELECT ns, gate FROM leases;
CREATE TRIGGER place_is_free INSTEAD OF INSERT ON free_places BEGIN
  INSERT INTO wakes (ns, lane, due_ms) SELECT new.ns, lane, 0 FROM held_back WHERE gate = new.gate;
  DELETE FROM held_back WHERE gate = new.gate;
END;

-- An insert into this view notes the gate of a job in a lane for keys.
CREATE VIEW new_keys AS SELECT record, lane, meta FROM jobs;
CREATE TRIGGER key_is_new INSTEAD OF INSERT ON new_keys BEGIN
  INSERT OR REPLACE INTO keyed VALUES (new.record, ifnull(
    (SELECT CASE value ->> 0
       WHEN 'hourhand.ordering_key' THEN 'o' || (SELECT queue FROM lanes WHERE lane = new.lane)
       WHEN 'hourhand.after_batch' THEN 'b' || (SELECT ns FROM lanes JOIN queues USING (queue) WHERE lane = new.lane)
       ELSE 'l' || new.lane END || '/' || (value ->> 1)
     FROM json_each(new.meta) WHERE value ->> 0 IN ('hourhand.ordering_key', 'hourhand.limit_key', 'hourhand.after_batch') LIMIT 1),
    'l' || new.lane || '/~' || new.record));
END;
-- The record of a job is gone.
CREATE VIEW gone_jobs AS SELECT record FROM jobs;
CREATE TRIGGER job_is_gone INSTEAD OF INSERT ON gone_jobs BEGIN
  INSERT INTO ended_members VALUES (new.record, 'x');
  DELETE FROM lines WHERE record = new.record;
  DELETE FROM places WHERE record = new.record;
  INSERT INTO changed_gates SELECT gate FROM keyed WHERE record = new.record;
  DELETE FROM keyed WHERE record = new.record;
END;
-- Whether a job has run shows in its history: it has a run, or was taken from a lost runner.
CREATE VIEW jobs_that_ran AS
  SELECT record FROM past WHERE instr(history, X'3A52') > 0 OR instr(history, X'1F7265636C61696D65641F') > 0;
CREATE VIEW waiting_jobs AS SELECT record, lane, part, due_ms, place FROM waiting;
CREATE TRIGGER job_waits INSTEAD OF INSERT ON waiting_jobs BEGIN
  -- One that comes after a batch has left that then, and waits for nothing more.
  UPDATE keyed SET gate = 'l' || new.lane || '/~' || record
    WHERE record = new.record AND gate LIKE 'b%' AND EXISTS (SELECT 1 FROM jobs_that_ran WHERE record = new.record);
  INSERT OR REPLACE INTO lines SELECT gate,
    NOT (gate LIKE 'o%' AND EXISTS (SELECT 1 FROM places WHERE record = new.record) AND EXISTS (SELECT 1 FROM jobs_that_ran WHERE record = new.record)),
    new.due_ms, new.place, new.record, new.lane, new.part FROM keyed WHERE record = new.record;
  DELETE FROM places WHERE record = new.record;
  INSERT INTO changed_gates SELECT gate FROM keyed WHERE record = new.record;
END;
-- The first one keeps its place until it is clear what becomes of it.
CREATE VIEW leaving_jobs AS SELECT record FROM waiting;
CREATE TRIGGER job_leaves INSTEAD OF INSERT ON leaving_jobs BEGIN
  INSERT OR IGNORE INTO places SELECT gate, record FROM lines WHERE record = new.record AND later = 0;
  DELETE FROM lines WHERE record = new.record;
  INSERT INTO changed_gates SELECT gate FROM keyed WHERE record = new.record;
END;
-- The clock was corrected.
CREATE VIEW moved_jobs AS SELECT record, due_ms FROM waiting;
CREATE TRIGGER job_moves INSTEAD OF INSERT ON moved_jobs BEGIN
  UPDATE lines SET due_ms = new.due_ms WHERE record = new.record;
  INSERT INTO changed_gates SELECT gate FROM keyed WHERE record = new.record;
END;
CREATE VIEW starting_jobs AS SELECT record FROM leases;
CREATE TRIGGER job_starts INSTEAD OF INSERT ON starting_jobs BEGIN
  INSERT OR IGNORE INTO places SELECT gate, record FROM keyed WHERE record = new.record;
  -- Later jobs of this name are of another batch.
  DELETE FROM batches WHERE gate = (SELECT gate FROM keyed WHERE record = new.record);
  INSERT INTO changed_gates SELECT gate FROM keyed WHERE record = new.record;
END;
CREATE VIEW ended_jobs AS SELECT record, state, lane FROM past;
CREATE TRIGGER job_ends INSTEAD OF INSERT ON ended_jobs BEGIN
  DELETE FROM places WHERE record = new.record AND NOT (new.state = 'd' AND gate LIKE 'o%'
    AND ifnull((SELECT dead_keeps FROM limits WHERE lane = new.lane), 0));
  INSERT INTO changed_gates SELECT gate FROM keyed WHERE record = new.record;
END;
