//! How a claim is shared between priorities and lanes.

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
    /// Checks the number of jobs, the strict priorities and the lanes' quotas.
    pub(super) fn check_shares(
        &self,
        open_lanes: &[&LaneClaimRequest],
        quotas: &mut KindQuotas,
        eligible: &EligibleJobs,
        PickedJobs { leased, postponed }: &PickedJobs<'_>,
        requested: usize,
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

            check_quotas(open_lanes, quotas, lanes, keys, postponed)?;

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

/// How many more jobs of each kind the claim may return.
#[derive(Default)]
pub(super) struct KindQuotas(BTreeMap<Name, usize>);

impl KindQuotas {
    pub(super) fn insert(&mut self, kind: Name, left: usize) {
        self.0.insert(kind, left);
    }

    pub(super) fn left(&self, kind: &Name) -> usize {
        self.0.get(kind).copied().unwrap_or(0)
    }

    pub(super) fn take(&mut self, lane: &Lane) -> Result<()> {
        let left = self
            .0
            .get_mut(&lane.kind)
            .context("a kind that wasn't requested")?;
        ensure!(*left > 0, "too many of {}", lane.kind);

        *left -= 1;
        Ok(())
    }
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

/// What one lane has given of one priority.
#[derive(Debug)]
struct LaneShare {
    quota: usize,
    claimed: usize,
    /// Whether it has further jobs, and its kind has room for them.
    has_more: bool,
}

/// Checks that the claimed jobs of one priority are the first ones of their lanes, are in order, and follow the quotas.
fn check_quotas(
    open_lanes: &[&LaneClaimRequest],
    kind_quotas: &KindQuotas,
    available: &BTreeMap<Lane, Vec<JobKey>>,
    claimed: &[JobKey],
    postponed: &[JobKey],
) -> Result<()> {
    let available_in = |lane: &Lane| available.get(lane).map(Vec::as_slice).unwrap_or_default();
    let claimed_from = |lane: &Lane| {
        available_in(lane)
            .iter()
            .filter(|key| claimed.contains(key))
            .count()
    };

    let mut expected = Vec::new();
    let mut further = Vec::new();
    let mut shares = Vec::new();
    for LaneClaimRequest { lane, quota, .. } in open_lanes {
        let of_kind = available.keys().filter(|other| other.kind == lane.kind);
        let has_room = of_kind.map(claimed_from).sum::<usize>() < kind_quotas.left(&lane.kind);

        if let [first, others @ ..] = &available_in(lane)[..claimed_from(lane)] {
            expected.push(first.clone());
            further.extend_from_slice(others);
        }
        shares.push(LaneShare {
            quota: *quota as usize,
            claimed: claimed_from(lane),
            has_more: has_room && claimed_from(lane) < available_in(lane).len(),
        });
    }
    expected.extend(further);
    ensure!(
        without(claimed, postponed) == without(&expected, postponed),
        "the jobs are {claimed:?}, expected {expected:?}"
    );

    for (index, passed_over) in shares
        .iter()
        .enumerate()
        .filter(|(_, share)| share.has_more)
    {
        for (other_index, other) in shares.iter().enumerate() {
            let is_earlier = other_index <= index;
            let most = match passed_over.claimed.checked_sub(passed_over.quota) {
                Some(extra) => other.quota + extra + usize::from(is_earlier),
                None if is_earlier => other.quota,
                None => 0,
            };
            ensure!(
                other.claimed <= most,
                "the lanes don't have their shares: {shares:?}"
            );
        }
    }
    Ok(())
}

fn without(keys: &[JobKey], others: &[JobKey]) -> Vec<JobKey> {
    keys.iter()
        .filter(|key| !others.contains(key))
        .cloned()
        .collect()
}
