//! Picks the entries for a claim, shared fairly between kinds and between the lanes of each kind.

use std::collections::HashMap;

use hourhand_store::StoreError;

use super::{ClaimCandidate, ClaimableLane, KindClaimQuota};
use crate::file::tx::{Tx, is_keyed_lane};
use crate::tables::fair_share::{JobSource, interleave, take_round_robin};
use crate::tables::gates::FleetWideKindLimiter;

/// The due times later than `after_ms`, up to and including `until_ms`.
#[derive(Clone, Copy)]
pub(super) struct DueTimeRange {
    pub(super) after_ms: i64,
    pub(super) until_ms: i64,
}

impl DueTimeRange {
    /// Only the range of the jobs to prefetch has a lower bound.
    fn is_prefetch(self) -> bool {
        self.after_ms > i64::MIN
    }
}

/// Adds up to `limit` entries from one part of all lanes to `candidates`, shared fairly. Returns
/// their number.
pub(super) fn select_fairly(
    tx: &Tx<'_>,
    lanes: &[ClaimableLane],
    kinds: &mut [KindClaimQuota],
    part: u8,
    range: DueTimeRange,
    limit: usize,
    candidates: &mut Vec<ClaimCandidate>,
) -> Result<usize, StoreError> {
    if limit == 0 {
        return Ok(0);
    }

    let is_eligible = lanes
        .iter()
        .map(|lane| may_have_candidates(lane, &kinds[lane.kind_index], part, range))
        .collect();
    let reader = ClaimCandidateReader {
        tx,
        lanes,
        part,
        range,
        is_eligible,
    };
    let due_kinds = reader.group_lanes_by_kind(kinds);
    if due_kinds.is_empty() {
        return Ok(0);
    }

    let mut taken_by_lane: HashMap<usize, Vec<ClaimCandidate>> = HashMap::new();
    let mut take_from_lane = |lane_index: &mut usize, quota: usize| {
        let taken = taken_by_lane.entry(*lane_index).or_default();
        reader.take_next(*lane_index, quota, taken)
    };
    let mut take_from_kind = |kind: &mut KindWithDueLanes, quota: usize| {
        let remaining = &mut kinds[kind.kind_index].remaining;
        let quota = quota.min(*remaining);
        let taken = take_round_robin(&mut kind.lanes, quota, &mut take_from_lane)?;
        *remaining -= taken;
        Ok(taken)
    };
    let total = take_round_robin(&mut due_kinds.clone(), limit, &mut take_from_kind)?;

    // Interleave the lanes of each kind equally, and then the kinds by weight.
    let taken_by_kind = due_kinds.into_iter().map(|kind| {
        let lists = kind
            .item
            .lanes
            .iter()
            .filter_map(|lane| taken_by_lane.remove(&lane.item))
            .map(|taken| (1, taken));
        (kind.weight, interleave(lists.collect()))
    });
    candidates.extend(interleave(taken_by_kind.collect()));
    Ok(total)
}

/// Whether a part of a lane may have entries in `range` that the claim may take.
fn may_have_candidates(
    lane: &ClaimableLane,
    kind: &KindClaimQuota,
    part: u8,
    range: DueTimeRange,
) -> bool {
    // Rate-limited jobs are not prefetched: the claim counts as their start.
    let has_rate = |FleetWideKindLimiter { limits, .. }: &FleetWideKindLimiter| {
        limits.kind.rate.is_some() || (is_keyed_lane(lane.row_id) && limits.key.rate.is_some())
    };
    if range.is_prefetch() && kind.limiter.as_ref().is_some_and(has_rate) {
        return false;
    }

    let first_ms = lane.heads[usize::from(part) - 1];
    kind.remaining > 0 && first_ms.is_some_and(|ms| ms as i64 <= range.until_ms)
}

/// A kind with its lanes that may have entries in the wanted time range.
#[derive(Clone)]
struct KindWithDueLanes {
    kind_index: usize,
    /// Each has the index of its lane.
    lanes: Vec<JobSource<usize>>,
}

/// Reads the entries in one part and time range of a claim's lanes.
struct ClaimCandidateReader<'a> {
    tx: &'a Tx<'a>,
    lanes: &'a [ClaimableLane],
    part: u8,
    range: DueTimeRange,
    /// For each lane, whether it may have such entries.
    is_eligible: Vec<bool>,
}

impl ClaimCandidateReader<'_> {
    /// The indexes of a lane and of its merged lane for keys, as far as they may have entries.
    fn eligible_sources(&self, lane_index: usize) -> impl Iterator<Item = usize> {
        std::iter::once(lane_index)
            .chain(self.lanes[lane_index].keyed_lane_index)
            .filter(|index| self.is_eligible[*index])
    }

    /// The kinds in the order of the request, each with its lanes that may have entries.
    fn group_lanes_by_kind(&self, kinds: &[KindClaimQuota]) -> Vec<JobSource<KindWithDueLanes>> {
        let mut groups: Vec<JobSource<KindWithDueLanes>> = Vec::new();
        for (lane_index, lane) in self.lanes.iter().enumerate() {
            if lane.is_merged || self.eligible_sources(lane_index).next().is_none() {
                continue;
            }

            let source = JobSource {
                item: lane_index,
                weight: 1,
                turns_to_skip: lane.held_slots,
            };
            match groups
                .iter_mut()
                .find(|group| group.item.kind_index == lane.kind_index)
            {
                Some(group) => group.item.lanes.push(source),
                None => groups.push(JobSource {
                    item: KindWithDueLanes {
                        kind_index: lane.kind_index,
                        lanes: vec![source],
                    },
                    weight: kinds[lane.kind_index].weight,
                    turns_to_skip: kinds[lane.kind_index].held_slots,
                }),
            }
        }
        groups
    }

    /// Appends up to `limit` further entries of a lane and of its lane for keys to `taken`, the
    /// earliest first. Returns their number.
    fn take_next(
        &self,
        lane_index: usize,
        limit: usize,
        taken: &mut Vec<ClaimCandidate>,
    ) -> Result<usize, StoreError> {
        let mut found = Vec::new();
        for source in self.eligible_sources(lane_index) {
            found.extend(self.read_after(source, taken.last(), limit)?);
        }
        found.sort_by_key(|entry| (entry.start_ms, entry.place));
        found.truncate(limit);

        let count = found.len();
        taken.extend(found);
        Ok(count)
    }

    /// Reads up to `limit` entries of one lane that come after `last`.
    fn read_after(
        &self,
        lane_index: usize,
        last: Option<&ClaimCandidate>,
        limit: usize,
    ) -> Result<Vec<ClaimCandidate>, StoreError> {
        let Self { part, range, .. } = *self;
        let lane = self.lanes[lane_index].row_id;
        let (after_ms, after_place) = match last {
            Some(last) => (last.start_ms, last.place as i64),
            // After every entry with that due time.
            None => (range.after_ms, i64::MAX),
        };

        let ordinary_sql = "SELECT due_ms, place, anchor, record, attempt, crashes, due_ms, NULL FROM waiting \
             WHERE lane = ?1 AND part = ?2 AND (due_ms, place) > (?3, ?4) AND due_ms <= ?5 \
             ORDER BY due_ms, place LIMIT ?6";
        let keyed_sql = "SELECT o.due_ms, o.place, anchor, o.record, attempt, crashes, at_ms, gate FROM openings AS o \
             JOIN waiting AS w ON w.lane = o.lane AND w.part = o.part AND w.due_ms = o.due_ms AND w.place = o.place \
             WHERE o.lane = ?1 AND o.part = ?2 AND (at_ms, o.place) > (?3, ?4) AND at_ms <= ?5 \
             ORDER BY at_ms, o.place LIMIT ?6";
        let sql = if is_keyed_lane(lane) {
            keyed_sql
        } else {
            ordinary_sql
        };

        let params = (lane, part, after_ms, after_place, range.until_ms, limit);
        self.tx.rows(sql, params, |row| {
            Ok(ClaimCandidate {
                lane_index,
                part,
                due_ms: row.get(0)?,
                place: row.get(1)?,
                anchor: row.get(2)?,
                record: row.get::<_, i64>(3)? as u64,
                attempt: row.get(4)?,
                crashes: row.get(5)?,
                start_ms: row.get(6)?,
                gate: row.get(7)?,
            })
        })
    }
}
