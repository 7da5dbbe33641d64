-- What version 10 changes: no insert into `past` runs a trigger any more, because each finished job has one.
--
-- Programs of versions up to 3 that still have the file open write a finished job to `past`, and then count it in `kept`. Only then does it become like
-- the others. `hourhand store copy` counts it first, and writes to `copies` last.
DROP TRIGGER ended_by_queue;
CREATE TRIGGER ended_by_queue AFTER UPDATE ON kept BEGIN
  INSERT INTO kept_by_lane SELECT jobs.lane, state, count(*), sum(bytes) FROM past JOIN jobs USING (record)
    WHERE queue IS NOT NULL GROUP BY jobs.lane, state
    ON CONFLICT DO UPDATE SET jobs = jobs + excluded.jobs, bytes = bytes + excluded.bytes;
  UPDATE past SET lane = (SELECT lane FROM jobs WHERE jobs.record = past.record), queue = NULL WHERE queue IS NOT NULL;
END;
CREATE TRIGGER first_ended_by_queue AFTER INSERT ON kept BEGIN
  UPDATE kept SET jobs = jobs WHERE queue = new.queue AND state = new.state;
END;
CREATE TRIGGER copied_by_queue AFTER INSERT ON copies BEGIN
  UPDATE kept SET jobs = jobs WHERE queue = (SELECT queue FROM past WHERE queue IS NOT NULL LIMIT 1);
END;
