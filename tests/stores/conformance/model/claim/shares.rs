//! How a claim is shared between priorities, kinds and lanes.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use hourhand_core::job::Priority;
use hourhand_core::names::Name;
use hourhand_store::{ClaimedJob, Lane, LaneClaimRequest};

use crate::model::state::{Key, Model};

/// Jobs that may be claimed, of each priority and requested lane, in order.
pub(super) type Eligible = BTreeMap<Priority, BTreeMap<Lane, Vec<Key>>>;

/// The jobs that use up the places of a claim.
pub(super) struct Picked<'a> {
    pub(super) leased: &'a [&'a ClaimedJob],
    pub(super) postponed: Vec<Key>,
}

impl Model {
    /// Checks the number of jobs, the strict priorities and the fair shares. Prefetched jobs come by due time, the
    /// others in turns.
    pub(super) fn check_shares(
        &self,
        open: &[&LaneClaimRequest],
        rooms: &mut Rooms,
        eligible: &Eligible,
        Picked { leased, postponed }: &Picked<'_>,
        want: usize,
        ordered: bool,
    ) -> Result<()> {
        let there: usize = within(rooms, eligible.values().flatten());
        let mut got: Vec<Key> = leased.iter().map(|got| self.key_of(got)).collect();
        ensure!(
            leased.is_sorted_by_key(|got| got.job.priority),
            "{got:?} are not sorted by priority"
        );
        got.extend_from_slice(postponed);
        let priority_of = |key: &Key| self.jobs.get(key).map(|job| job.job.priority);
        got.sort_by_key(priority_of);
        ensure!(
            got.len() == want.min(there),
            "{got:?}, asked for {want} of {there}: {eligible:?}"
        );
        let mut rest = &got[..];
        for (priority, lanes) in eligible {
            let here = within(rooms, lanes.iter());
            let (keys, others) = rest.split_at(here.min(rest.len()));
            rest = others;
            ensure!(
                keys.iter().all(|key| priority_of(key) == Some(*priority)),
                "not all of {priority} came first"
            );
            // The rules do not say whether a lane without jobs counts for the order of the kinds.
            let all = kinds_of(open.iter().map(|of| &of.lane));
            let busy = kinds_of(
                open.iter()
                    .map(|of| &of.lane)
                    .filter(|lane| lanes.contains_key(lane)),
            );
            let expected = [
                turns(rooms, &all, lanes, keys, postponed)?,
                turns(rooms, &busy, lanes, keys, postponed)?,
            ];
            ensure!(
                !ordered || expected.contains(&without(keys, postponed)),
                "the order is {keys:?}, expected one of {expected:?}"
            );
            for key in keys {
                let lane = lanes.iter().find(|(_, there)| there.contains(key));
                rooms.take(
                    lane.with_context(|| format!("{key:?} may not start: {lanes:?}"))?
                        .0,
                )?;
            }
        }
        Ok(())
    }
}

/// For each kind, how many more jobs the claim may have, and how many turns it has.
pub(super) struct Rooms(pub(super) BTreeMap<Name, (usize, usize)>);

impl Rooms {
    pub(super) fn left(&self, kind: &Name) -> usize {
        self.0.get(kind).map_or(0, |(left, _)| *left)
    }

    fn weight(&self, kind: &Name) -> usize {
        self.0.get(kind).map_or(1, |(_, weight)| *weight)
    }

    pub(super) fn take(&mut self, lane: &Lane) -> Result<()> {
        let (left, _) = self
            .0
            .get_mut(&lane.kind)
            .context("a kind that nobody asked for")?;
        *left = left
            .checked_sub(1)
            .with_context(|| format!("too many of {}", lane.kind))?;
        Ok(())
    }
}

/// The kinds of some lanes, in the order of their first lane, with their lanes.
fn kinds_of<'a>(open: impl Iterator<Item = &'a Lane>) -> Vec<(&'a Name, Vec<&'a Lane>)> {
    let mut kinds: Vec<(&Name, Vec<&Lane>)> = Vec::new();
    for lane in open {
        match kinds.iter_mut().find(|(kind, _)| **kind == lane.kind) {
            Some((_, lanes)) => lanes.push(lane),
            None => kinds.push((&lane.kind, vec![lane])),
        }
    }
    kinds
}

/// Interleaves lists: as many items of each in a turn as its weight.
fn in_turns<T: Clone>(lists: &[(usize, Vec<T>)]) -> Vec<T> {
    let longest = lists
        .iter()
        .map(|(weight, list)| list.len().div_ceil(*weight))
        .max()
        .unwrap_or(0);
    let of_turn = |turn| {
        lists
            .iter()
            .flat_map(move |(weight, list)| list.iter().skip(turn * weight).take(*weight).cloned())
    };
    (0..longest).flat_map(of_turn).collect()
}

/// What one kind or lane got, how many jobs it had, and how many make a turn.
#[derive(Debug)]
struct Share {
    got: usize,
    there: usize,
    weight: usize,
}

/// While one of them has more left, no other is further than in the next turn.
fn check_fair(what: &str, shares: &[Share]) -> Result<()> {
    for waits in shares.iter().filter(|share| share.got < share.there) {
        let turn = waits.got / waits.weight + 1;
        let fair = shares.iter().all(|share| share.got <= turn * share.weight);
        ensure!(fair, "the {what} have no fair shares: {shares:?}");
    }
    Ok(())
}

/// How many of these jobs the limits allow.
fn within<'a>(rooms: &Rooms, lanes: impl Iterator<Item = (&'a Lane, &'a Vec<Key>)>) -> usize {
    let mut of_kinds: BTreeMap<&Name, usize> = BTreeMap::new();
    for (lane, jobs) in lanes {
        *of_kinds.entry(&lane.kind).or_default() += jobs.len();
    }
    of_kinds
        .into_iter()
        .map(|(kind, count)| count.min(rooms.left(kind)))
        .sum()
}

/// The claimed jobs of one priority, in the order of the turns.
fn turns(
    rooms: &Rooms,
    kinds: &[(&Name, Vec<&Lane>)],
    there: &BTreeMap<Lane, Vec<Key>>,
    got: &[Key],
    postponed: &[Key],
) -> Result<Vec<Key>> {
    let (mut of_kinds, mut kind_shares) = (Vec::new(), Vec::new());
    for (kind, lanes) in kinds {
        let (mut of_lanes, mut lane_shares) = (Vec::new(), Vec::new());
        for lane in lanes {
            let there = there.get(lane).map(Vec::as_slice).unwrap_or_default();
            let got: Vec<Key> = got
                .iter()
                .filter(|key| there.contains(key))
                .cloned()
                .collect();
            let first = &there[..got.len()];
            ensure!(
                without(&got, postponed) == without(first, postponed),
                "{lane:?} gave {got:?}, expected {first:?}"
            );
            lane_shares.push(Share {
                got: got.len(),
                there: there.len(),
                weight: 1,
            });
            of_lanes.push((1, first.to_vec()));
        }
        check_fair("lanes of a kind", &lane_shares)?;
        let sum = |of: fn(&Share) -> usize| lane_shares.iter().map(of).sum::<usize>();
        let (got, there) = (
            sum(|share| share.got),
            sum(|share| share.there).min(rooms.left(kind)),
        );
        let weight = rooms.weight(kind);
        kind_shares.push(Share { got, there, weight });
        of_kinds.push((weight, in_turns(&of_lanes)));
    }
    check_fair("kinds", &kind_shares)?;
    Ok(without(&in_turns(&of_kinds), postponed))
}

fn without(keys: &[Key], others: &[Key]) -> Vec<Key> {
    keys.iter()
        .filter(|key| !others.contains(key))
        .cloned()
        .collect()
}
