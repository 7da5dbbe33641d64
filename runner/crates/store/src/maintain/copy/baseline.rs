//! The record of the last copy between two stores, which is the base of the three-way merge.
//!
//! A copy in either direction compares with the newer of the two stores' [`CopyLedger`]s. Copies by
//! versions up to 0.2 left no ledger. Then the base is inferred from the sequence numbers of the [`CopySeries`].

use std::collections::HashMap;

use hourhand_core::names::Name;

use super::inventory::{CopyItem, CopyJobSummary, StoreInventory, VersionedCopyItem, item_key};
use super::merge::{ABSENT, digest};
use super::plan::{CopyPlan, CopyPlanStep};
use super::series::earlier_marks;
use super::{CopyBookkeepingStore, CopyLedger, CopySeries};
use crate::{MaintenanceStore, StoreError};

/// The note, under a store's name, with the series of the last copy from that store or from a
/// *twin*: a clone, a backup, or the store itself before a restore.
const TWIN_NOTE: &str = ":twin";

/// The ledger's value for an item whose content digest is unknown.
const UNKNOWN: u64 = u64::MAX;

/// One of the two stores of a copy.
#[derive(Debug, Clone, Copy)]
enum CopySide {
    Source,
    Target,
}

/// A ledger that may be that of the last copy.
struct PossibleLastCopyLedger<'a> {
    ledger: CopyLedger<'a>,
    /// Set if the ledger records a copy from a twin of this store.
    twin_of: Option<CopySide>,
}

/// The last copy between two stores.
#[derive(Debug, Default)]
pub struct CopyBaseline {
    /// How many copies have left a ledger; 0 if there is none.
    generation: u64,
    ledger: HashMap<u64, u64>,
    /// Set if the last copy came from a twin of this store.
    twin_of: Option<CopySide>,
    source_name: Option<String>,
    /// The series of each shard of the source.
    series_by_shard: Vec<Option<CopySeries>>,
    /// The series of copies from the target to the source.
    reverse_series: Option<CopySeries>,
}

impl CopyBaseline {
    /// Reads the record of the last copy from the source's shards and the target. Changes nothing.
    pub async fn read(
        shards: &[&dyn MaintenanceStore],
        to: &dyn MaintenanceStore,
        source: &StoreInventory,
    ) -> Result<Self, StoreError> {
        let from = shards[0];
        let source_info = from.export_source().await?;
        let target_info = to.export_source().await?;
        let target_name = target_info.name.clone();

        let mut baseline = Self {
            source_name: source_info.name,
            ..Self::default()
        };
        for shard in shards {
            let marks = earlier_marks(shard.export_source().await?);
            baseline.series_by_shard.push(to.import_line(&marks).await?);
        }
        baseline.reverse_series = from.import_line(&earlier_marks(target_info)).await?;

        let forward = find_ledger(
            to,
            &baseline.series_by_shard[0],
            &baseline.source_name,
            CopySide::Source,
        )
        .await?;
        let reverse = find_ledger(
            from,
            &baseline.reverse_series,
            &target_name,
            CopySide::Target,
        )
        .await?;
        let newest = [forward, reverse]
            .into_iter()
            .flatten()
            .max_by_key(|candidate| (candidate.ledger.generation, candidate.twin_of.is_none()));
        if let Some(PossibleLastCopyLedger { ledger, twin_of }) = newest {
            baseline.generation = ledger.generation;
            baseline.twin_of = twin_of;
            baseline.ledger = ledger.read_entries().await?;
            return Ok(baseline);
        }

        if let Some(series) = baseline.reverse_series.clone() {
            baseline
                .read_queue_notes(from, &series.name, source)
                .await?;
        }
        for series in baseline.series_by_shard.clone().into_iter().flatten() {
            baseline.read_queue_notes(to, &series.name, source).await?;
        }
        Ok(baseline)
    }

    /// Loads the notes that a copy without a ledger has left for each queue. A note has the totals
    /// that were imported, then ` paused` if the queue was paused.
    async fn read_queue_notes(
        &mut self,
        store: &dyn CopyBookkeepingStore,
        series: &str,
        source: &StoreInventory,
    ) -> Result<(), StoreError> {
        for queue in source.queues.keys() {
            let Some(note) = store.copy_note(series, queue.as_str()).await? else {
                continue;
            };

            let totals = note.split(' ').map_while(|word| word.parse::<u64>().ok());
            for (index, total) in totals.enumerate() {
                *self.ledger.entry(total_key(queue, index)).or_default() += total;
            }

            let pause_digest = if note.ends_with(" paused") {
                digest(&[])
            } else {
                ABSENT
            };
            self.ledger
                .insert(item_key(&CopyItem::Pause(queue.clone())), pause_digest);
        }
        Ok(())
    }

    fn has_entry(&self, key: u64) -> bool {
        self.ledger.contains_key(&key)
    }

    /// The totals that a queue had at the last copy.
    pub(super) fn queue_totals(&self, queue: &Name) -> [u64; 4] {
        std::array::from_fn(|i| self.ledger.get(&total_key(queue, i)).copied().unwrap_or(0))
    }

    /// The target's record of a job of the source, if a copy in either direction has brought it.
    pub(super) fn record_in_target(&self, job: &CopyJobSummary) -> Option<u64> {
        if job.shard == 0
            && let Some(reverse_series) = &self.reverse_series
            && let Some(record) = reverse_series.record_in_source(job.record)
        {
            return Some(record);
        }

        let series = self.series_by_shard.get(job.shard)?.as_ref()?;
        series.record_in_target(job.record)
    }

    /// The content digest that an item had at the last copy; `None` if that is unknown.
    pub(super) fn base_digest(&self, step: &CopyPlanStep) -> Option<u64> {
        let recorded = self.ledger.get(&step.key).copied().unwrap_or(ABSENT);

        if let Some(side) = self.twin_of {
            // The version that the other store got from the twin may be older or newer than this
            // store's.
            let in_other_store = match side {
                CopySide::Source => &step.target,
                CopySide::Target => &step.source,
            };
            return match in_other_store {
                Some(item) if item.version.decided == recorded => None,
                _ => Some(recorded),
            };
        }

        if self.generation > 0 || self.has_entry(step.key) || !self.has_complete_copy() {
            return (recorded != UNKNOWN).then_some(recorded);
        }
        self.infer_base_digest(step)
    }

    fn has_complete_copy(&self) -> bool {
        let mut all_series = self
            .series_by_shard
            .iter()
            .chain([&self.reverse_series])
            .flatten();
        all_series.any(CopySeries::has_brought)
    }

    /// Without a ledger, a version whose sequence number an earlier copy has covered is the base.
    fn infer_base_digest(&self, step: &CopyPlanStep) -> Option<u64> {
        match step.thing() {
            // A job keeps its numbers when it changes, so its history must decide.
            CopyItem::Job(_) if step.source.is_some() && step.target.is_some() => return None,
            CopyItem::Record(..) => return None,
            _ if step.is_replacement => return Some(ABSENT),
            _ => {}
        }

        match (&step.source, &step.target) {
            (_, Some(item)) if self.was_target_item_copied(item) => Some(item.version.decided),
            (Some(item), _) if self.was_source_item_copied(item) => Some(item.version.decided),
            _ => Some(ABSENT),
        }
    }

    /// Whether an earlier complete copy, in either direction, has covered this item of the target.
    fn was_target_item_copied(&self, item: &VersionedCopyItem) -> bool {
        let Some(number) = sequence_number(item) else {
            return false;
        };

        let was_imported = |series: &CopySeries| series.record_in_source(number).is_some();
        let was_exported = |series: &CopySeries| series.record_in_target(number).is_some();
        self.series_by_shard.iter().flatten().any(was_imported)
            || self.reverse_series.as_ref().is_some_and(was_exported)
    }

    /// Whether an earlier complete copy, in either direction, has covered this item of the source.
    fn was_source_item_copied(&self, item: &VersionedCopyItem) -> bool {
        let Some(number) = sequence_number(item) else {
            return false;
        };
        let shard = item.job().map_or(0, |job| job.shard);

        let was_exported = |series: &CopySeries| series.record_in_target(number).is_some();
        let was_imported = |series: &CopySeries| series.record_in_source(number).is_some();
        self.series_by_shard[shard]
            .as_ref()
            .is_some_and(was_exported)
            || self.reverse_series.as_ref().is_some_and(was_imported)
    }

    /// Begins the ledger of a new copy. Items that are still to be written, or are left out, keep
    /// their entries. So do the items outside the plan, unless it `has_read_all` of the source.
    pub async fn go_on<'a>(
        &self,
        plan: &CopyPlan,
        has_read_all: bool,
        to: &'a dyn CopyBookkeepingStore,
        series: &str,
    ) -> Result<CopyLedger<'a>, StoreError> {
        let mut entries = if has_read_all {
            HashMap::new()
        } else {
            self.ledger.clone()
        };

        for step in plan.steps.values() {
            let is_settled = !step.takes && (step.is_conflict || step.left_out.is_none());
            let content_digest = if is_settled {
                step.source_digest()
            } else {
                self.base_digest(step).unwrap_or(UNKNOWN)
            };
            entries.insert(step.key, content_digest);
        }
        for queue in plan.queues.keys() {
            entries.extend(total_entries(queue, self.queue_totals(queue)));
        }
        entries.retain(|_, value| *value != ABSENT);

        let entries = Vec::from_iter(entries);
        let ledger = CopyLedger::begin(to, series, self.generation + 1, &entries).await?;
        if let Some(name) = &self.source_name {
            to.set_copy_note(name, TWIN_NOTE, Some(series)).await?;
        }
        Ok(ledger)
    }
}

/// Opens the ledger that `store` keeps of copies from the other store. Without a series between the
/// two, it looks for a ledger of the other store's twin.
async fn find_ledger<'a>(
    store: &'a dyn CopyBookkeepingStore,
    series: &Option<CopySeries>,
    other_name: &Option<String>,
    other_side: CopySide,
) -> Result<Option<PossibleLastCopyLedger<'a>>, StoreError> {
    let series_name = match (series, other_name) {
        (Some(series), _) => Some(series.name.clone()),
        (None, Some(name)) => store.copy_note(name, TWIN_NOTE).await?,
        (None, None) => None,
    };
    let Some(series_name) = series_name else {
        return Ok(None);
    };

    let twin_of = series.is_none().then_some(other_side);
    let ledger = CopyLedger::open(store, &series_name).await?;
    Ok(ledger.map(|ledger| PossibleLastCopyLedger { ledger, twin_of }))
}

/// The latest sequence number of a job or a state entry. Other items have none.
fn sequence_number(item: &VersionedCopyItem) -> Option<u64> {
    match &item.thing {
        CopyItem::Job(job) => Some(job.record.max(job.position)),
        CopyItem::State(state) => Some(state.entry.found.version),
        _ => None,
    }
}

/// The entries of a ledger for the totals of a queue.
pub(super) fn total_entries(queue: &Name, totals: [u64; 4]) -> [(u64, u64); 4] {
    std::array::from_fn(|i| (total_key(queue, i), totals[i]))
}

/// The ledger's key for one of a queue's four totals.
fn total_key(queue: &Name, index: usize) -> u64 {
    digest(&[b"total", queue.as_str().as_bytes(), &[index as u8]])
}
