//! Copies releases. Their list counts as one item. Their files follow from the list, so the
//! inventory leaves them out.

use hourhand_core::names::Name;
use hourhand_handlers::canary::CanariesRecord;
use hourhand_handlers::release::{FileHashAndSize, Release, ReleaseHistory, files};
use hourhand_store::maintain::copy::{
    CHANGED, CopyItem, CopyItemVersion, CopyLedger, CopyPlan, RELEASE, StoreInventory,
    VersionedCopyItem, digest,
};
use hourhand_store::{QueueSelection, Store, StoreError};

const FILES_MISSING_REASON: &str =
    "the source lacks files of its current release: `hourhand doctor` names them";

enum ReleaseListWriteOutcome {
    /// The list is written, or needed no change.
    Done,
    LeftOut {
        reason: &'static str,
    },
}

/// Adds the releases of a store to its inventory.
pub(super) fn add_to_inventory(releases: &ReleaseHistory, inventory: &mut StoreInventory) {
    let (Some(current), Ok(name)) = (releases.current(), Name::new("list")) else {
        return;
    };

    let decided = digest(&[current.definition().to_string().as_bytes()]);
    let text = serde_json::to_string(&releases.list).unwrap_or_default();
    let version = CopyItemVersion {
        decided,
        progress: current.at_ms,
        ..CopyItemVersion::default()
    };
    inventory.add(CopyItem::Record(RELEASE, name, text), version);
}

fn parse_release_list(item: &Option<VersionedCopyItem>) -> Vec<Release> {
    super::records::record_text(item)
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// Writes the files, and then the list. If the target keeps its own list, it still gets the files that it has lost.
pub(super) async fn write(
    from: &dyn Store,
    to: &dyn Store,
    plan: &mut CopyPlan,
    ledger: &mut Option<CopyLedger<'_>>,
) -> Result<(), StoreError> {
    let Some(step) = plan
        .steps
        .values_mut()
        .find(|step| matches!(step.thing(), CopyItem::Record(RELEASE, ..)))
    else {
        return Ok(());
    };
    let source_list = parse_release_list(&step.source);
    let target_list = parse_release_list(&step.target);
    let new_list = step.takes.then_some(&source_list);

    let written = async {
        let is_complete = write_files(from, to, new_list.unwrap_or(&target_list)).await?;
        if new_list.is_some() && !is_complete {
            return Ok(ReleaseListWriteOutcome::LeftOut {
                reason: FILES_MISSING_REASON,
            });
        }
        write_list(to, &target_list, new_list).await
    };
    match written.await {
        Ok(ReleaseListWriteOutcome::Done) => step.is_done = step.takes,
        Ok(ReleaseListWriteOutcome::LeftOut { reason }) => step.leave_out(reason),
        Err(StoreError::Refused { .. }) => {
            step.leave_out("a store refuses it: see `hourhand doctor`")
        }
        Err(error) => return Err(error),
    }

    if step.is_done
        && let Some(ledger) = ledger
    {
        ledger.add(&[step.entry()]).await?;
    }
    Ok(())
}

/// Copies the files of these releases that the target lacks, as far as the source has them.
/// Returns whether the target then has all files of the current release, which is the last.
async fn write_files(
    from: &dyn Store,
    to: &dyn Store,
    list: &[Release],
) -> Result<bool, StoreError> {
    let all = Vec::from_iter(list);
    let mut sets = files::read_sets(from, &all).await?;
    sets.extend(files::read_sets(to, &all).await?);
    let releases = ReleaseHistory {
        list: list.to_vec(),
        pending: None,
    };

    let catalog = files::read_catalog(to).await?;
    let mut lost = Vec::<FileHashAndSize>::new();
    for (hash, (_, file)) in releases.files(&sets) {
        let is_listed = catalog.get(&hash).is_some_and(|entry| entry.is_whole);
        if is_listed && files::read(to, &file).await?.is_some() {
            continue;
        }
        match files::read(from, &file).await? {
            Some(bytes) => files::write(to, &hash, &bytes).await?,
            None => lost.push(file),
        }
    }

    let Some(current) = list.last() else {
        return Ok(true);
    };
    let needed = current.files(&sets);
    let has_all_sets = current.sets().iter().all(|set| sets.contains_key(*set));
    Ok(has_all_sets && lost.iter().all(|file| !needed.contains_key(&file.hash)))
}

/// Replaces the target's list by `new`, unless it no longer equals `expected`.
async fn write_list(
    to: &dyn Store,
    expected: &[Release],
    new: Option<&Vec<Release>>,
) -> Result<ReleaseListWriteOutcome, StoreError> {
    let stored = to.canaries().await?;
    let now_ms = to.counts_of(QueueSelection::None).await?.now_ms;
    let mut all = CanariesRecord::parse(&stored.record)?;

    if let Some(new) = new {
        // A deploy may have removed the new files as unused.
        let pending = all.releases.pending.as_ref();
        if all.releases.list != expected
            || pending.is_some_and(|deploy| deploy.is_lease_valid(now_ms))
        {
            return Ok(ReleaseListWriteOutcome::LeftOut { reason: CHANGED });
        }

        all.releases = ReleaseHistory {
            list: new.clone(),
            pending: None,
        };
        // Runners of the target write their list back if its last switch is the later one.
        if let Some((current, old)) = all.releases.list.last_mut().zip(expected.last()) {
            current.at_ms = current.at_ms.max(old.at_ms.saturating_add(1));
        }
    }

    // The copy may have brought the promotion of a candidate.
    let has_promoted = all.release_promoted("canary", now_ms);
    if !has_promoted && new.is_none() {
        return Ok(ReleaseListWriteOutcome::Done);
    }

    match to.change_canaries(stored.version, &all.to_json()).await? {
        Some(_) => Ok(ReleaseListWriteOutcome::Done),
        None => Ok(ReleaseListWriteOutcome::LeftOut { reason: CHANGED }),
    }
}
