-- What version 12 changes: rules read the marks of a job, and its history is only shown. src/migrations.rs converts the rows.

-- Programs of versions up to 3 wrote finished jobs here.
DROP TRIGGER copied_by_queue;
DROP TABLE kept;
DROP INDEX finished;
ALTER TABLE past DROP COLUMN queue;

-- The text of runner/crates/core/src/job/marks.rs.
ALTER TABLE past RENAME COLUMN marks TO old_marks;
ALTER TABLE past ADD COLUMN marks TEXT NOT NULL DEFAULT '-';
DROP VIEW jobs_that_ran;
CREATE VIEW jobs_that_ran AS SELECT record FROM past WHERE instr(',' || marks || ',', ',ran,') > 0;

-- The age that a prune has applied to these jobs, and the end of the last job that it has reached.
ALTER TABLE kept_by_lane ADD COLUMN dated_age_ms INTEGER;
ALTER TABLE kept_by_lane ADD COLUMN dated_until_ms INTEGER NOT NULL DEFAULT 0;

-- Each transaction reads this column. So an earlier program that still has the file open can do nothing more.
ALTER TABLE clock RENAME COLUMN boot TO boot_id;

-- Version 0.3 kept open alerts in the bucket of charts.
UPDATE OR REPLACE state SET bucket = 'hourhand.alerts', key = substr(key, length('alerts/') + 1)
WHERE bucket = 'hourhand.charts' AND key GLOB 'alerts/*';
DELETE FROM buckets WHERE bucket IN ('hourhand.alerts', 'hourhand.charts');
INSERT INTO buckets (ns, bucket, entries, bytes)
SELECT ns, bucket, count(*), sum(octet_length(key) + length(value)) FROM state
WHERE bucket IN ('hourhand.alerts', 'hourhand.charts') GROUP BY ns, bucket;

-- Version 0.3 had the hashes of an `Idempotency-Key` only in the job's source. They have 33 characters.
UPDATE jobs
SET meta = json_insert(ifnull(meta, '[]'), '$[#]', json_array('hourhand.request', substr(source, instr(source, ' key:') + 5, 33)))
WHERE source GLOB '* key:*' AND (meta IS NULL OR json_valid(meta) AND instr(meta, '"hourhand.request"') = 0);

-- Version 0.4 kept a fact that nothing reads any more.
UPDATE jobs
SET meta = json_remove(meta, (SELECT fullkey FROM json_each(meta) WHERE value ->> 0 = 'hourhand.outbox_after'))
WHERE instr(meta, '["hourhand.outbox_after",') > 0 AND json_valid(meta);

-- For a remembered id: the text of IdHolderSummary in runner/crates/store/src/work/repeats.rs.
ALTER TABLE ids ADD COLUMN summary TEXT;

-- Under version 0.3, a handler may have passed this key on to a job whose id it had chosen.
UPDATE jobs
SET meta = json_remove(meta, (SELECT fullkey FROM json_each(meta) WHERE value ->> 0 = 'hourhand.made_id'))
WHERE instr(meta, '["hourhand.made_id",') > 0 AND json_valid(meta)
  AND EXISTS (SELECT 1 FROM json_each(meta) WHERE value ->> 0 = 'hourhand.made_id' AND instr(jobs.id, value ->> 1) IS NOT 1);

-- Early versions started the last job of a batch without giving it a gate of its own, and this trigger did so afterwards.
DROP TRIGGER job_waits;
CREATE TRIGGER job_waits INSTEAD OF INSERT ON waiting_jobs BEGIN
  INSERT OR REPLACE INTO lines SELECT gate,
    NOT (gate LIKE 'o%' AND EXISTS (SELECT 1 FROM places WHERE record = new.record) AND EXISTS (SELECT 1 FROM jobs_that_ran WHERE record = new.record)),
    new.due_ms, new.place, new.record, new.lane, new.part FROM keyed WHERE record = new.record;
  DELETE FROM places WHERE record = new.record;
  INSERT INTO changed_gates SELECT gate FROM keyed WHERE record = new.record;
END;
