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
