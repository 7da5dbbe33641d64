//! The invariants of the tables, checked from outside: every job is in exactly one place, every entry has a record, and
//! every counter is right.

use rusqlite::Connection;

/// The problems, with the queries that find them: each row is one finding.
const CHECKS: [(&str, &str); 21] = [
    (
        "a record that is not in exactly one place",
        "SELECT record FROM jobs WHERE (SELECT count(*) FROM waiting WHERE waiting.record = jobs.record) \
         + (SELECT count(*) FROM leases WHERE leases.record = jobs.record) \
         + (SELECT count(*) FROM past WHERE past.record = jobs.record AND past.lane IS NOT NULL) <> 1",
    ),
    (
        "an entry without a record",
        "SELECT record FROM waiting WHERE record NOT IN (SELECT record FROM jobs)",
    ),
    (
        "a lease without a record",
        "SELECT record FROM leases WHERE record NOT IN (SELECT record FROM jobs)",
    ),
    (
        "a past without a record",
        "SELECT record FROM past WHERE record NOT IN (SELECT record FROM jobs)",
    ),
    (
        "a journal without a record",
        "SELECT record FROM journals WHERE record NOT IN (SELECT record FROM jobs)",
    ),
    (
        "a log without a record",
        "SELECT record FROM logs WHERE record NOT IN (SELECT record FROM jobs)",
    ),
    (
        "an entry that its past does not fit",
        "SELECT record FROM waiting JOIN past USING (record) WHERE past.state <> 'w' OR past.due_ms <> waiting.due_ms \
         OR past.place <> waiting.place OR past.attempt <> waiting.attempt OR past.crashes <> waiting.crashes",
    ),
    (
        "an entry that its record does not fit",
        "SELECT record FROM waiting JOIN jobs USING (record) WHERE waiting.lane <> jobs.lane OR waiting.part <> \
         iif(waiting.crashes >= 2, 4, jobs.priority) OR NOT EXISTS (SELECT 1 FROM past WHERE past.record = jobs.record) \
         AND (waiting.due_ms <> jobs.due_ms OR waiting.place <> jobs.record OR waiting.attempt + waiting.crashes <> 0)",
    ),
    (
        "a state that its end does not fit",
        "SELECT record FROM past WHERE (state IN ('c', 'x', 'd')) <> (lane IS NOT NULL) \
         OR (lane IS NULL) <> (ended_ms IS NULL) OR (lane IS NULL) <> (bytes IS NULL)",
    ),
    (
        "a finished job of another lane",
        "SELECT record FROM past JOIN jobs USING (record) WHERE past.lane <> jobs.lane",
    ),
    (
        "a count of what is kept that is not right",
        "SELECT kept_by_lane.lane FROM kept_by_lane WHERE (jobs, bytes) <> (SELECT count(*), ifnull(sum(past.bytes), 0) FROM past \
         WHERE past.lane = kept_by_lane.lane AND past.state = kept_by_lane.state)",
    ),
    (
        "finished jobs that are not counted",
        "SELECT record FROM past WHERE lane IS NOT NULL AND (lane, state) NOT IN (SELECT lane, state FROM kept_by_lane)",
    ),
    (
        "an id without a record",
        "SELECT id FROM ids WHERE record IS NOT NULL AND record NOT IN (SELECT record FROM jobs WHERE given = 1)",
    ),
    (
        "an id that does not lead to its record, although that has never ended",
        "SELECT jobs.record FROM jobs JOIN lanes USING (lane) LEFT JOIN ids \
         ON ids.queue = lanes.queue AND ids.id = jobs.id WHERE given = 1 AND ids.record IS NOT jobs.record \
         AND ifnull(instr(meta, '\"hourhand.id_until\",\"started\"') + instr(meta, '\"hourhand.after_batch\"') \
         + instr(meta, '\"hourhand.deadline\"') + instr(meta, '\"hourhand.expires_in\"'), 0) = 0 \
         AND NOT EXISTS (SELECT 1 FROM past WHERE past.record = jobs.record \
         AND (state <> 'w' OR instr(history, x'1f72657175657565641f') > 0))",
    ),
    (
        "a weight of remembered ids that is not right",
        "SELECT ns FROM namespaces WHERE id_bytes <> (SELECT ifnull(sum(2 * length(CAST(id AS BLOB)) + 200), 0) \
         FROM ids WHERE ids.ns = namespaces.ns AND record IS NULL)",
    ),
    (
        "a number above the sequence",
        "SELECT place FROM waiting WHERE place > (SELECT last FROM sequence) AND place < 901",
    ),
    (
        "progress without a record",
        "SELECT record FROM progress WHERE record NOT IN (SELECT record FROM jobs)",
    ),
    (
        "a bucket that does not hold what it says",
        "SELECT bucket FROM buckets WHERE entries < 1 OR (entries, bytes) <> (SELECT count(*), ifnull(sum(length(CAST(key AS BLOB)) \
         + length(value)), 0) FROM state WHERE state.ns = buckets.ns AND state.bucket = buckets.bucket)",
    ),
    (
        "an entry of state whose bucket is not listed",
        "SELECT key FROM state WHERE (ns, bucket) NOT IN (SELECT ns, bucket FROM buckets)",
    ),
    (
        "a version that was never given",
        "SELECT key FROM state WHERE version < 1 OR version > (SELECT last FROM sequence)",
    ),
    ("an entry that was set aside", "SELECT record FROM aside"),
];

/// The problems; empty when there are none, and nothing was ever quarantined.
pub(crate) fn audit(client: &Connection) -> Vec<String> {
    run(client, &CHECKS)
}

/// The problems; empty when there are none. Quarantined data does not count.
pub(crate) fn audit_mended(client: &Connection) -> Vec<String> {
    run(client, &CHECKS[..CHECKS.len() - 1])
}

fn run(client: &Connection, checks: &[(&str, &str)]) -> Vec<String> {
    let mut wrong = Vec::new();
    for (what, sql) in checks {
        let mut statement = client.prepare(sql).expect("a query");
        let mut rows = statement.query([]).expect("rows");
        while let Some(row) = rows.next().expect("a row") {
            wrong.push(format!("{what}: {:?}", row.get_ref(0).expect("a value")));
        }
    }
    wrong
}
