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
