//! Damages a job's record by its fields. A search in its bytes could match a random id, or a time in base 36.

use std::collections::BTreeMap;

use hourhand_core::names::JobId;
use redis::{Commands, Connection};

const SEPARATOR: u8 = 0x1f;
/// Precedes the random part of a generated id. The other part is the record's number.
const GENERATED: u8 = 0x1e;

// The indexes of fields. The others are the maximum of attempts, queue, kind, time of the enqueue, and delay.
const ID: usize = 3;
pub(crate) const OPTIONS: usize = 6;
pub(crate) const PAYLOAD: usize = 7;

/// Changes the fields of this job's record in the hash `jobs_key`.
pub(crate) fn damage_record(
    client: &mut Connection,
    jobs_key: &str,
    id: &JobId,
    damage: impl FnOnce(&mut Vec<Vec<u8>>),
) {
    let records: BTreeMap<u64, Vec<u8>> = client.hgetall(jobs_key).expect("the records");
    let (number, mut fields) = records
        .iter()
        .map(|(number, record)| (*number, fields_of(record)))
        .find(|(number, fields)| id_of(*number, fields) == id.as_str())
        .expect("the job's record");

    damage(&mut fields);

    let record = fields.join(&SEPARATOR);
    let _: () = client
        .hset(jobs_key, format!("{number:014}"), record)
        .expect("written");
}

fn fields_of(record: &[u8]) -> Vec<Vec<u8>> {
    let fields = record.splitn(PAYLOAD + 1, |byte| *byte == SEPARATOR);
    fields.map(<[u8]>::to_vec).collect()
}

fn id_of(number: u64, fields: &[Vec<u8>]) -> String {
    match fields[ID].as_slice() {
        [GENERATED, random @ ..] => format!("{number}-{}", String::from_utf8_lossy(random)),
        given => String::from_utf8_lossy(given).into_owned(),
    }
}
