//! Copies releases. Their list counts as one item. Their files follow from the list, so the
//! inventory leaves them out.

use hourhand_core::names::Name;
use hourhand_handlers::canary::Canaries;
use hourhand_handlers::release::{File, Release, Releases, files};
use hourhand_store::maintain::copy::{
    CHANGED, Ledger, Plan, RELEASE, Seen, Survey, Thing, Version, digest,
};
use hourhand_store::{Counted, Store, StoreError};

const LOST: &str = "the source lacks files of its current release: `hourhand doctor` names them";

enum ReleaseListWriteOutcome {
    /// The list is written, or needed no change.
    Done,
    LeftOut {
        reason: &'static str,
    },
}

/// Adds the releases of a store to its survey.
pub(super) fn add(releases: &Releases, survey: &mut Survey) {
    let (Some(current), Ok(name)) = (releases.current(), Name::new("list")) else {
        return;
    };

    let decided = digest(&[current.definition().to_string().as_bytes()]);
    let text = serde_json::to_string(&releases.list).unwrap_or_default();
    let version = Version {
        decided,
        progress: current.at_ms,
        ..Version::default()
    };
    survey.add(Thing::Record(RELEASE, name, text), version);
}

fn list_of(item: &Option<Seen>) -> Vec<Release> {
    super::records::text_of(item)
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// Writes the files, and then the list. If the target keeps its own list, it still gets the files that it has lost.
pub(super) async fn write(
    from: &dyn Store,
    to: &dyn Store,
    plan: &mut Plan,
    ledger: &mut Option<Ledger<'_>>,
) -> Result<(), StoreError> {
    let Some(step) = plan
        .steps
        .values_mut()
        .find(|step| matches!(step.thing(), Thing::Record(RELEASE, ..)))
    else {
        return Ok(());
    };
    let source_list = list_of(&step.source);
    let target_list = list_of(&step.target);
    let new_list = step.takes.then_some(&source_list);

    let written = async {
        let is_complete = write_files(from, to, new_list.unwrap_or(&target_list)).await?;
        if new_list.is_some() && !is_complete {
            return Ok(ReleaseListWriteOutcome::LeftOut { reason: LOST });
        }
        write_list(to, &target_list, new_list).await
    };
    match written.await {
        Ok(ReleaseListWriteOutcome::Done) => step.is_done = step.takes,
        Ok(ReleaseListWriteOutcome::LeftOut { reason }) => step.leave_out(reason),
        Err(StoreError::Refused(_)) => step.leave_out("a store refuses it: see `hourhand doctor`"),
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
    let releases = Releases {
        list: list.to_vec(),
        pending: None,
    };

    let catalog = files::catalog(to).await?;
    let mut lost = Vec::<File>::new();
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

/// Replaces the target's list by `new`, unless the list has changed since it was `surveyed`.
async fn write_list(
    to: &dyn Store,
    surveyed: &[Release],
    new: Option<&Vec<Release>>,
) -> Result<ReleaseListWriteOutcome, StoreError> {
    let stored = to.canaries().await?;
    let now_ms = to.counts_of(Counted::None).await?.now_ms;
    let mut all = Canaries::read(&stored.record)?;

    if let Some(new) = new {
        // A deploy may have removed the new files as unused.
        let pending = all.releases.pending.as_ref();
        if all.releases.list != surveyed || pending.is_some_and(|deploy| deploy.is_held(now_ms)) {
            return Ok(ReleaseListWriteOutcome::LeftOut { reason: CHANGED });
        }

        all.releases = Releases {
            list: new.clone(),
            pending: None,
        };
        // Runners of the target write their list back if its last switch is the later one.
        if let Some((current, old)) = all.releases.list.last_mut().zip(surveyed.last()) {
            current.at_ms = current.at_ms.max(old.at_ms.saturating_add(1));
        }
    }

    // The copy may have brought the promotion of a candidate.
    let has_promoted = all.release_promoted(now_ms);
    if !has_promoted && new.is_none() {
        return Ok(ReleaseListWriteOutcome::Done);
    }

    match to.change_canaries(stored.version, &all.record()).await? {
        Some(_) => Ok(ReleaseListWriteOutcome::Done),
        None => Ok(ReleaseListWriteOutcome::LeftOut { reason: CHANGED }),
    }
}
