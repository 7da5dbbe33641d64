//! Picks the entries for a claim, shared fairly between kinds and between the lanes of each kind.

use std::collections::HashMap;

use hourhand_store::StoreError;

use super::{Entry, Kind, Open};
use crate::file::tx::Tx;
use crate::tables::fair_share::{in_turns, share_out};
use crate::tables::gates::KindGate;

/// The entries that were taken from a lane, and from its lane for keys.
#[derive(Default)]
struct Reading {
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
    // Whether each lane may have entries in this time range.
    let may_have = |lane: &Open| {
        let kind = &kinds[lane.kind];
        // Rate-limited jobs are not prefetched: the claim counts as their start.
        let has_rate = |gate: &KindGate| {
            gate.limits.kind.rate.is_some() || lane.lane < 0 && gate.limits.key.rate.is_some()
        };
        let waits = after > i64::MIN && kind.gate.as_ref().is_some_and(has_rate);
        !waits
            && kind.room > 0
            && lane.heads[usize::from(part) - 1].is_some_and(|head| head as i64 <= to)
    };
    let may_have: Vec<bool> = open.iter().map(may_have).collect();
    let parts = |of: usize| {
        [Some(of), open[of].with_keys]
            .into_iter()
            .flatten()
            .filter(|of| may_have[*of])
    };
    // The kinds in the order of the request, each with such lanes.
    let mut busy: Vec<Busy> = Vec::new();
    for (of, lane) in open.iter().enumerate() {
        if lane.is_part || parts(of).next().is_none() {
            continue;
        }
        match busy.iter_mut().find(|busy| busy.kind == lane.kind) {
            Some(busy) => busy.lanes.push(of),
            None => busy.push(Busy {
                kind: lane.kind,
                weight: kinds[lane.kind].weight,
                lanes: vec![of],
            }),
        }
    }
    let mut read: HashMap<usize, Reading> = HashMap::new();
    let mut sharing = busy.clone();
    let got = share_out(&mut sharing, want, |busy| busy.weight, &mut |busy, ask| {
        let room = &mut kinds[busy.kind].room;
        let taken = share_out(
            &mut busy.lanes,
            ask.min(*room),
            |_| 1,
            &mut |of: &mut usize, ask| {
                let reading = read.entry(*of).or_default();
                let mut found = Vec::new();
                for of in parts(*of) {
                    found.extend(reading.next(tx, (of, open[of].lane), part, (after, to), ask)?);
                }
                found.sort_by_key(|entry| (entry.at_ms, entry.place));
                found.truncate(ask);
                let got = found.len();
                reading.taken.extend(found);
                Ok(got)
            },
        )?;
        *room -= taken;
        Ok(taken)
    })?;
    let turns = busy.into_iter().map(|busy| {
        let lanes = busy
            .lanes
            .iter()
            .filter_map(|of| read.remove(of))
            .map(|reading| (1, reading.taken));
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
    /// The next entries of one lane, by its index in `open` and its row id.
    fn next(
        &self,
        tx: &Tx<'_>,
        (of, lane): (usize, i64),
        part: u8,
        (after, to): (i64, i64),
        ask: usize,
    ) -> Result<Vec<Entry>, StoreError> {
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
        tx.rows(
            if lane < 0 { of_keys } else { of_lane },
            (lane, part, due, place, to, ask),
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
        )
    }
}
