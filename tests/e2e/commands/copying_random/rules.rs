//! The rules of a copy, and how often each has decided.

use std::collections::BTreeMap;
use std::fmt;

use super::contents::What;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    NewInSource,
    ChangedInSource,
    RemovedFromSource,
    ChangedInTarget,
    RemovedFromTarget,
    DeletedInTarget,
    SameInBoth,
    Conflict,
    FurtherInSource,
    FurtherInTarget,
    EndedInBoth,
    IdIsUsedAgain,
    IdIsRemembered,
    TwoWaitWithOneId,
    LaterJobUsedTheId,
    OrderOfKey,
    MembersAreCounted,
    PreferSource,
    PreferTarget,
    BackupWaitsAgain,
    BackupBecomesDead,
    BackupHasEnded,
    BackupIsLeftOut,
    /// The manual allows several results, and the model accepts each safe one.
    Open,
}

/// The rules that must decide about each of these.
fn required() -> impl Iterator<Item = (Rule, What)> {
    use Rule::*;
    use What::*;
    let table: [(Rule, &[What]); 23] = [
        (
            NewInSource,
            &[Job, State, Token, Schedule, Canary, Pause, Batch],
        ),
        (
            ChangedInSource,
            &[Job, State, Token, Schedule, Canary, Batch],
        ),
        (
            RemovedFromSource,
            &[Job, State, Token, Schedule, Canary, Pause],
        ),
        (
            ChangedInTarget,
            &[Job, State, Token, Schedule, Canary, Pause, Batch],
        ),
        (RemovedFromTarget, &[Job, State, Token, Schedule]),
        (DeletedInTarget, &[Job]),
        (SameInBoth, &[State]),
        (Conflict, &[Job, State, Token, Schedule, Canary]),
        (FurtherInSource, &[Job, Canary]),
        (FurtherInTarget, &[Job]),
        (EndedInBoth, &[Job]),
        (IdIsUsedAgain, &[Job]),
        (IdIsRemembered, &[Job]),
        (TwoWaitWithOneId, &[Job]),
        (LaterJobUsedTheId, &[Job]),
        (OrderOfKey, &[Job]),
        (MembersAreCounted, &[Batch]),
        (PreferSource, &[Job]),
        (PreferTarget, &[Job]),
        (BackupWaitsAgain, &[Job]),
        (BackupBecomesDead, &[Job]),
        (BackupHasEnded, &[Job]),
        (BackupIsLeftOut, &[Token, Schedule]),
    ];
    table
        .into_iter()
        .flat_map(|(rule, all)| all.iter().map(move |what| (rule, *what)))
}

#[derive(Default)]
pub struct Hits(BTreeMap<Rule, BTreeMap<What, u64>>);

impl Hits {
    pub fn add(&mut self, rule: Rule, what: What) {
        *self.0.entry(rule).or_default().entry(what).or_default() += 1;
    }

    pub fn add_all(&mut self, other: &Self) {
        for (rule, counts) in &other.0 {
            for (what, count) in counts {
                *self.0.entry(*rule).or_default().entry(*what).or_default() += count;
            }
        }
    }

    pub fn missing(&self) -> Vec<(Rule, What)> {
        required()
            .filter(|(rule, what)| self.0.get(rule).is_none_or(|hits| !hits.contains_key(what)))
            .collect()
    }
}

impl fmt::Display for Hits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(rule, counts)| writeln!(f, "{:20}{counts:?}", format!("{rule:?}")))
    }
}
