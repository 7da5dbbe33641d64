//! Picks the entries for a claim, shared fairly between kinds and between the lanes of each kind.

use std::collections::HashMap;

use hourhand_store::StoreError;

use super::{Entry, Kind, Open};
use crate::file::tx::Tx;
use crate::tables::fair_share::{in_turns, share_out};
use crate::tables::gates::KindGate;

/// The entries that were taken from a lane.
struct Reading {
    of: usize,
    taken: Vec<Entry>,
}

/// Adds up to `want` entries from one part of all lanes, shared fairly. They are due later than `after`, and no later
/// than `to`. Returns their number.
pub(super) fn fair(
    tx: &Tx<'_>,
    open: &[Open],
    kinds: &mut [Kind],
    part: u8,
    (after, to): (i64, i64),
    want: usize,
    entries: &mut Vec<Entry>,
) -> Result<usize, StoreError> {
    // The kinds in the order of the request, each with its lanes that may have entries in this time range.
    let mut busy: Vec<Busy> = Vec::new();
    for (of, lane) in open.iter().enumerate() {
        let kind = &kinds[lane.kind];
        // Rate-limited jobs are not prefetched: the claim counts as their start.
        let has_rate = |gate: &KindGate| {
            gate.limits.kind.rate.is_some() || lane.lane < 0 && gate.limits.key.rate.is_some()
        };
        let waits = after > i64::MIN && kind.gate.as_ref().is_some_and(has_rate);
        if waits || kind.room == 0 || lane.heads[usize::from(part) - 1].is_none_or(|head| head as i64 > to) {
            continue;
        }
        match busy.iter_mut().find(|busy| busy.kind == lane.kind) {
            Some(busy) => busy.lanes.push(of),
            None => busy.push(Busy { kind: lane.kind, weight: kind.weight, lanes: vec![of] }),
        }
    }
    let mut read: HashMap<usize, Reading> = HashMap::new();
    let mut sharing = busy.clone();
    let got = share_out(&mut sharing, want, |busy| busy.weight, &mut |busy, ask| {
        let room = &mut kinds[busy.kind].room;
        let taken = share_out(&mut busy.lanes, ask.min(*room), |_| 1, &mut |of: &mut usize, ask| {
            let reading = read.entry(*of).or_insert_with(|| Reading { of: *of, taken: Vec::new() });
            reading.more(tx, open, part, (after, to), ask)
        })?;
        *room -= taken;
        Ok(taken)
    })?;
    let turns = busy.into_iter().map(|busy| {
        let lanes = busy.lanes.iter().filter_map(|of| read.remove(of)).map(|reading| (1, reading.taken));
        (busy.weight, in_turns(lanes.collect()))
    });
    entries.extend(in_turns(turns.collect()));
    Ok(got)
}

/// A kind with its lanes that may have entries in the wanted time range.
#[derive(Clone)]
struct Busy {
    kind: usize,
    weight: usize,
    lanes: Vec<usize>,
}

impl Reading {
    fn more(
        &mut self,
        tx: &Tx<'_>,
        open: &[Open],
        part: u8,
        (after, to): (i64, i64),
        ask: usize,
    ) -> Result<usize, StoreError> {
        let of = self.of;
        let (due, place) = match self.taken.last() {
            Some(last) => (last.at_ms, last.place as i64),
            // After everything that is due at `after`.
            None => (after, i64::MAX),
        };
        let of_lane = "SELECT due_ms, place, anchor, record, attempt, crashes, due_ms, NULL FROM waiting \
             WHERE lane = ?1 AND part = ?2 AND (due_ms, place) > (?3, ?4) AND due_ms <= ?5 \
             ORDER BY due_ms, place LIMIT ?6";
        let of_keys = "SELECT o.due_ms, o.place, anchor, o.record, attempt, crashes, at_ms, gate FROM openings AS o \
             JOIN waiting AS w ON w.lane = o.lane AND w.part = o.part AND w.due_ms = o.due_ms AND w.place = o.place \
             WHERE o.lane = ?1 AND o.part = ?2 AND (at_ms, o.place) > (?3, ?4) AND at_ms <= ?5 \
             ORDER BY at_ms, o.place LIMIT ?6";
        let found = tx.rows(
            if open[of].lane < 0 { of_keys } else { of_lane },
            (open[of].lane, part, due, place, to, ask),
            |row| {
                Ok(Entry {
                    of,
                    part,
                    due_ms: row.get(0)?,
                    place: row.get(1)?,
                    anchor: row.get(2)?,
                    record: row.get::<_, i64>(3)? as u64,
                    attempt: row.get(4)?,
                    crashes: row.get(5)?,
                    at_ms: row.get(6)?,
                    gate: row.get(7)?,
                })
            },
        )?;
        let got = found.len();
        self.taken.extend(found);
        Ok(got)
    }
}
