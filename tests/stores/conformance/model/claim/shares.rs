//! How a claim is shared between priorities, kinds and lanes.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use hourhand_core::job::Priority;
use hourhand_core::names::Name;
use hourhand_store::{ClaimedJob, Lane, LaneClaimRequest};

use crate::model::state::{JobKey, StoreModel};

/// Jobs that may be claimed, of each priority and requested lane, in order.
pub(super) type EligibleJobs = BTreeMap<Priority, BTreeMap<Lane, Vec<JobKey>>>;

/// The jobs that count against the size of a claim.
pub(super) struct PickedJobs<'a> {
    pub(super) leased: &'a [&'a ClaimedJob],
    pub(super) postponed: Vec<JobKey>,
}

impl StoreModel {
    /// Checks the number of jobs, the strict priorities and the fair shares. Prefetched jobs come by due time, the
    /// others in round-robin order.
    pub(super) fn check_shares(
        &self,
        open_lanes: &[&LaneClaimRequest],
        quotas: &mut KindQuotas,
        eligible: &EligibleJobs,
        PickedJobs { leased, postponed }: &PickedJobs<'_>,
        requested: usize,
        checks_order: bool,
    ) -> Result<()> {
        let available: usize = claimable_count(quotas, eligible.values().flatten());
        let mut claimed: Vec<JobKey> = leased.iter().map(|claimed| self.key_of(claimed)).collect();
        ensure!(
            leased.is_sorted_by_key(|claimed| claimed.job.priority),
            "{claimed:?} are not sorted by priority"
        );

        claimed.extend_from_slice(postponed);
        let priority_of = |key: &JobKey| self.jobs.get(key).map(|job| job.job.priority);
        claimed.sort_by_key(priority_of);
        ensure!(
            claimed.len() == requested.min(available),
            "{claimed:?}, asked for {requested} of {available}: {eligible:?}"
        );

        let mut rest = &claimed[..];
        for (priority, lanes) in eligible {
            let at_priority = claimable_count(quotas, lanes.iter());
            let (keys, others) = rest.split_at(at_priority.min(rest.len()));
            rest = others;
            ensure!(
                keys.iter().all(|key| priority_of(key) == Some(*priority)),
                "not all of {priority} came first"
            );

            // The rules do not say whether a lane without jobs counts for the order of the kinds.
            let all = kinds_of(open_lanes.iter().map(|request| &request.lane));
            let busy = kinds_of(
                open_lanes
                    .iter()
                    .map(|request| &request.lane)
                    .filter(|lane| lanes.contains_key(lane)),
            );
            let expected = [
                round_robin_order(quotas, &all, lanes, keys, postponed)?,
                round_robin_order(quotas, &busy, lanes, keys, postponed)?,
            ];
            ensure!(
                !checks_order || expected.contains(&without(keys, postponed)),
                "the order is {keys:?}, expected one of {expected:?}"
            );

            for key in keys {
                let (lane, _) = lanes
                    .iter()
                    .find(|(_, available)| available.contains(key))
                    .with_context(|| format!("{key:?} may not start: {lanes:?}"))?;
                quotas.take(lane)?;
            }
        }
        Ok(())
    }
}

pub(super) struct KindQuota {
    /// How many more jobs of the kind the claim may return.
    pub(super) left: usize,
    /// How many jobs the kind gets in each round.
    pub(super) weight: usize,
}

#[derive(Default)]
pub(super) struct KindQuotas(BTreeMap<Name, KindQuota>);

impl KindQuotas {
    pub(super) fn insert(&mut self, kind: Name, quota: KindQuota) {
        self.0.insert(kind, quota);
    }

    pub(super) fn left(&self, kind: &Name) -> usize {
        self.0.get(kind).map_or(0, |quota| quota.left)
    }

    fn weight(&self, kind: &Name) -> usize {
        self.0.get(kind).map_or(1, |quota| quota.weight)
    }

    pub(super) fn take(&mut self, lane: &Lane) -> Result<()> {
        let quota = self
            .0
            .get_mut(&lane.kind)
            .context("a kind that wasn't requested")?;
        ensure!(quota.left > 0, "too many of {}", lane.kind);

        quota.left -= 1;
        Ok(())
    }
}

/// The kinds of some lanes, in the order of their first lane, with their lanes.
fn kinds_of<'a>(open_lanes: impl Iterator<Item = &'a Lane>) -> Vec<(&'a Name, Vec<&'a Lane>)> {
    let mut kinds: Vec<(&Name, Vec<&Lane>)> = Vec::new();
    for lane in open_lanes {
        match kinds.iter_mut().find(|(kind, _)| **kind == lane.kind) {
            Some((_, lanes)) => lanes.push(lane),
            None => kinds.push((&lane.kind, vec![lane])),
        }
    }
    kinds
}

/// Weighted round robin: each round takes as many items from a list as its weight.
fn interleave<T: Clone>(lists: &[(usize, Vec<T>)]) -> Vec<T> {
    let rounds = lists
        .iter()
        .map(|(weight, list)| list.len().div_ceil(*weight))
        .max()
        .unwrap_or(0);

    let mut items = Vec::new();
    for round in 0..rounds {
        for (weight, list) in lists {
            items.extend(list.iter().skip(round * weight).take(*weight).cloned());
        }
    }
    items
}

/// How many jobs one kind or lane got, how many it had, and how many it gets in each round.
#[derive(Debug)]
struct ClaimShare {
    claimed: usize,
    available: usize,
    weight: usize,
}

/// While one kind or lane has jobs left, no other may be more than one round ahead of it.
fn check_fair(what: &str, shares: &[ClaimShare]) -> Result<()> {
    for behind in shares
        .iter()
        .filter(|share| share.claimed < share.available)
    {
        let round = behind.claimed / behind.weight + 1;
        let fair = shares
            .iter()
            .all(|share| share.claimed <= round * share.weight);
        ensure!(fair, "the {what} have no fair shares: {shares:?}");
    }
    Ok(())
}

/// How many of these jobs the limits allow.
fn claimable_count<'a>(
    quotas: &KindQuotas,
    lanes: impl Iterator<Item = (&'a Lane, &'a Vec<JobKey>)>,
) -> usize {
    let mut by_kind: BTreeMap<&Name, usize> = BTreeMap::new();
    for (lane, jobs) in lanes {
        *by_kind.entry(&lane.kind).or_default() += jobs.len();
    }

    by_kind
        .into_iter()
        .map(|(kind, count)| count.min(quotas.left(kind)))
        .sum()
}

/// Checks that the claimed jobs of one priority are shared fairly, and returns them in round-robin order.
fn round_robin_order(
    quotas: &KindQuotas,
    kinds: &[(&Name, Vec<&Lane>)],
    available: &BTreeMap<Lane, Vec<JobKey>>,
    claimed: &[JobKey],
    postponed: &[JobKey],
) -> Result<Vec<JobKey>> {
    let mut by_kind = Vec::new();
    let mut kind_shares = Vec::new();

    for (kind, lanes) in kinds {
        let mut by_lane = Vec::new();
        let mut lane_shares = Vec::new();

        for lane in lanes {
            let available = available.get(lane).map(Vec::as_slice).unwrap_or_default();
            let claimed: Vec<JobKey> = claimed
                .iter()
                .filter(|key| available.contains(key))
                .cloned()
                .collect();
            let first = &available[..claimed.len()];
            ensure!(
                without(&claimed, postponed) == without(first, postponed),
                "{lane:?} gave {claimed:?}, expected {first:?}"
            );

            lane_shares.push(ClaimShare {
                claimed: claimed.len(),
                available: available.len(),
                weight: 1,
            });
            by_lane.push((1, first.to_vec()));
        }
        check_fair("lanes of a kind", &lane_shares)?;

        let in_lanes: usize = lane_shares.iter().map(|share| share.available).sum();
        let weight = quotas.weight(kind);
        kind_shares.push(ClaimShare {
            claimed: lane_shares.iter().map(|share| share.claimed).sum(),
            available: in_lanes.min(quotas.left(kind)),
            weight,
        });
        by_kind.push((weight, interleave(&by_lane)));
    }

    check_fair("kinds", &kind_shares)?;
    Ok(without(&interleave(&by_kind), postponed))
}

fn without(keys: &[JobKey], others: &[JobKey]) -> Vec<JobKey> {
    keys.iter()
        .filter(|key| !others.contains(key))
        .cloned()
        .collect()
}
