//! Selects the entries of a claim. Each lane gives up to its quota, and the lanes that have more fill the rest in equal parts.

use hourhand_store::StoreError;

use super::{ClaimCandidate, ClaimableLane, KindClaimLimits};
use crate::file::tx::{Tx, is_keyed_lane};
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

/// Adds up to `limit` entries from one part of all lanes to `candidates`. Returns their number.
/// lua/includes/claim/selection.lua has the same rule.
pub(super) fn select_by_quotas(
    tx: &Tx<'_>,
    lanes: &[ClaimableLane],
    kinds: &mut [KindClaimLimits],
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
    let mut sources: Vec<usize> = (0..lanes.len())
        .filter(|index| {
            !lanes[*index].is_merged && reader.eligible_sources(*index).next().is_some()
        })
        .collect();

    let mut taken_by_lane = vec![Vec::new(); lanes.len()];
    let mut left = limit;
    let mut equal_part = None;
    while left > 0 && !sources.is_empty() {
        let mut with_more = Vec::new();
        for index in sources {
            let lane = &lanes[index];
            let ask = equal_part.unwrap_or(lane.quota).min(left);
            let room = &mut kinds[lane.kind_index].remaining;
            let got = reader.take_next(index, ask.min(*room), &mut taken_by_lane[index])?;

            *room -= got;
            left -= got;
            if got == ask {
                with_more.push(index);
            }
        }

        sources = with_more;
        equal_part = left.checked_div(sources.len()).map(|part| part.max(1));
    }

    let mut taken_by_lane = Vec::from_iter(taken_by_lane.into_iter().map(Vec::into_iter));
    candidates.extend(taken_by_lane.iter_mut().filter_map(Iterator::next));
    candidates.extend(taken_by_lane.into_iter().flatten());
    Ok(limit - left)
}

/// Whether a part of a lane may have entries in `range` that the claim may take.
fn may_have_candidates(
    lane: &ClaimableLane,
    kind: &KindClaimLimits,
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

    /// Appends up to `limit` further entries of a lane and of its lane for keys to `taken`, the
    /// earliest first. Returns their number.
    fn take_next(
        &self,
        lane_index: usize,
        limit: usize,
        taken: &mut Vec<ClaimCandidate>,
    ) -> Result<usize, StoreError> {
        if limit == 0 {
            return Ok(0);
        }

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
