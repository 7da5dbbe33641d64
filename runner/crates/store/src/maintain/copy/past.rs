//! What two stores know of the last copy between them.
//!
//! A copy in either direction compares with the newer of their two [`Ledger`]s. Versions up to 0.2 and the library's
//! [`import`](crate::ImportJobs::import) keep none. Then the sequence numbers of the [`Line`] tell what they can.

use std::collections::HashMap;

use hourhand_core::names::Name;

use super::line::marks_before;
use super::merge::{ABSENT, digest};
use super::plan::{Plan, Step};
use super::survey::{JobSeen, Seen, Survey, Thing, key_of};
use super::{CopyNotes, Ledger, Line};
use crate::{Maintain, StoreError};

/// The note under the name of a store with the line of the last copy from it, or from a clone or a backup of it.
const TWIN: &str = ":twin";

/// The entry of a thing of which it is unknown what was decided.
const UNKNOWN: u64 = u64::MAX;

/// The last copy between two stores.
#[derive(Debug, Default)]
pub struct Past {
    /// How many copies have left a ledger; 0 if there is none.
    generation: u64,
    ledger: HashMap<u64, u64>,
    /// If the last copy came from a clone or a backup of one store, or from that store before it was restored: whether that is the source.
    twin_of_source: Option<bool>,
    /// The source's name.
    name: Option<String>,
    /// The line of each part of the source, and that of the way back.
    lines: Vec<Option<Line>>,
    back: Option<Line>,
}

impl Past {
    pub(super) fn of_line(line: Line, back: Option<Line>) -> Self {
        Self {
            lines: vec![Some(line)],
            back,
            ..Self::default()
        }
    }

    /// Reads it from the parts of the source and from the target. Changes nothing.
    pub async fn read(
        parts: &[&dyn Maintain],
        to: &dyn Maintain,
        source: &Survey,
    ) -> Result<Self, StoreError> {
        let (source_origin, target_origin) =
            (parts[0].export_source().await?, to.export_source().await?);
        let mut past = Self {
            name: source_origin.name,
            ..Self::default()
        };
        for part in parts {
            past.lines.push(
                to.import_line(&marks_before(part.export_source().await?))
                    .await?,
            );
        }
        let target_name = target_origin.name.clone();
        past.back = parts[0].import_line(&marks_before(target_origin)).await?;
        let mut ledgers = Vec::new();
        let ways = [
            (to, &past.lines[0], &past.name, true),
            (parts[0], &past.back, &target_name, false),
        ];
        for (store, line, other, is_source) in ways {
            let (line, twin) = match (line, other) {
                (Some(line), _) => (Some(line.name.clone()), None),
                (None, Some(name)) => (store.copy_note(name, TWIN).await?, Some(is_source)),
                (None, None) => continue,
            };
            let Some(line) = line else { continue };
            ledgers.extend(
                Ledger::open(store, &line)
                    .await?
                    .map(|ledger| (ledger, twin)),
            );
        }
        if let Some((newest, twin)) = ledgers
            .into_iter()
            .max_by_key(|(ledger, twin)| (ledger.generation, twin.is_none()))
        {
            (past.generation, past.twin_of_source) = (newest.generation, twin);
            past.ledger = newest.entries().await?;
            return Ok(past);
        }
        let mut lines = Vec::from_iter(past.back.clone().map(|back| (parts[0], back)));
        lines.extend(past.lines.iter().flatten().map(|line| (to, line.clone())));
        for (store, line) in lines {
            past.read_queues(store, &line.name, source).await?;
        }
        Ok(past)
    }

    /// Without a ledger, each queue has a note: the totals that were added, and ` paused` if it was.
    pub(super) async fn read_queues(
        &mut self,
        store: &dyn CopyNotes,
        line: &str,
        source: &Survey,
    ) -> Result<(), StoreError> {
        for queue in source.queues.keys() {
            let Some(note) = store.copy_note(line, queue.as_str()).await? else {
                continue;
            };
            for (i, total) in note
                .split(' ')
                .map_while(|word| word.parse::<u64>().ok())
                .enumerate()
            {
                *self.ledger.entry(total_key(queue, i)).or_default() += total;
            }
            let paused = if note.ends_with(" paused") {
                digest(&[])
            } else {
                ABSENT
            };
            self.ledger
                .insert(key_of(&Thing::Pause(queue.clone())), paused);
        }
        Ok(())
    }

    pub(super) fn knows(&self, key: u64) -> bool {
        self.ledger.contains_key(&key)
    }

    /// The totals that a queue had.
    pub(super) fn totals(&self, queue: &Name) -> [u64; 4] {
        std::array::from_fn(|i| self.ledger.get(&total_key(queue, i)).copied().unwrap_or(0))
    }

    /// The target's record of a job of the source, if a copy in either direction has brought it.
    pub(super) fn record_in_target(&self, job: &JobSeen) -> Option<u64> {
        let came = self
            .back
            .as_ref()
            .and_then(|back| back.record_in_source(job.record))
            .filter(|_| job.part == 0);
        came.or_else(|| {
            self.lines
                .get(job.part)?
                .as_ref()?
                .record_in_target(job.record)
        })
    }

    /// What was decided of a thing; `None` if that is unknown.
    pub(super) fn decided(&self, step: &Step) -> Option<u64> {
        let key = step.key;
        let last = self.ledger.get(&key).copied().unwrap_or(ABSENT);
        if let Some(is_source) = self.twin_of_source {
            // What the other store has from the twin may be older or newer than what this one has.
            let other = if is_source {
                &step.target
            } else {
                &step.source
            };
            return Some(last).filter(|_| {
                other
                    .as_ref()
                    .is_none_or(|seen| seen.version.decided != last)
            });
        }
        let mut lines = self.lines.iter().chain([&self.back]).flatten();
        if self.generation > 0 || self.knows(key) || !lines.any(Line::has_brought) {
            return Some(last).filter(|last| *last != UNKNOWN);
        }
        let number = |seen: &Seen| match &seen.thing {
            Thing::Job(job) => Some((job.part, job.record.max(job.place))),
            Thing::State(state) => Some((0, state.entry.found.version)),
            _ => None,
        };
        let back = self.back.as_ref();
        let came = step.target.as_ref().filter(|seen| {
            let came = |n| {
                self.lines
                    .iter()
                    .flatten()
                    .any(|line| line.record_in_source(n).is_some())
            };
            number(seen).is_some_and(|(_, n)| {
                came(n) || back.is_some_and(|back| back.record_in_target(n).is_some())
            })
        });
        let went = step.source.as_ref().filter(|seen| {
            let went = |part: usize, n| {
                self.lines[part]
                    .as_ref()
                    .is_some_and(|line| line.record_in_target(n).is_some())
            };
            number(seen).is_some_and(|(part, n)| {
                went(part, n) || back.is_some_and(|back| back.record_in_source(n).is_some())
            })
        });
        match step.thing() {
            // A job keeps its numbers when it changes, so its history must decide.
            Thing::Job(_) if step.source.is_some() && step.target.is_some() => None,
            Thing::Record(..) => None,
            _ if step.is_replacement => Some(ABSENT),
            _ => Some(came.or(went).map_or(ABSENT, |seen| seen.version.decided)),
        }
    }

    /// Begins the ledger of a copy. Things that are still to be written, or are left out, keep their entries. So do all others if
    /// the plan has not read all of the source.
    pub async fn go_on<'a>(
        &self,
        plan: &Plan,
        has_read_all: bool,
        to: &'a dyn CopyNotes,
        line: &str,
    ) -> Result<Ledger<'a>, StoreError> {
        let mut entries = if has_read_all {
            HashMap::new()
        } else {
            self.ledger.clone()
        };
        for step in plan.steps.values() {
            let is_settled = !step.takes && (step.is_conflict || step.left_out.is_none());
            entries.insert(
                step.key,
                if is_settled {
                    step.entry().1
                } else {
                    self.decided(step).unwrap_or(UNKNOWN)
                },
            );
        }
        for queue in plan.queues.keys() {
            entries.extend(total_entries(queue, self.totals(queue)));
        }
        let entries = Vec::from_iter(
            entries
                .into_iter()
                .filter(|(_, decided)| *decided != ABSENT),
        );
        let ledger = Ledger::begin(to, line, self.generation + 1, &entries).await?;
        if let Some(name) = &self.name {
            to.set_copy_note(name, TWIN, Some(line)).await?;
        }
        Ok(ledger)
    }
}

/// The entries of a ledger for the totals of a queue.
pub(super) fn total_entries(queue: &Name, totals: [u64; 4]) -> [(u64, u64); 4] {
    std::array::from_fn(|i| (total_key(queue, i), totals[i]))
}

fn total_key(queue: &Name, total: usize) -> u64 {
    digest(&[b"total", queue.as_str().as_bytes(), &[total as u8]])
}
