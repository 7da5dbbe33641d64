//! Verifies the files of the pending release: removes unused files, finds the missing ones, and
//! checks all hashes. Only the holder of the deploy lock removes files.

use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_fleet::runners;
use hourhand_handlers::release::files::FileUploadState;
use hourhand_handlers::release::{
    FileHashAndSize, HandlerSetsById, PendingRelease, ReleaseChangeRequest, ReleaseHistory, files,
};
use hourhand_store::Store;

use super::{MissingDeployFile, VersionedReleasesRecord, own_pending_change, renew_lease};
use crate::operate::exit::ActionError;

/// A step begins no further file after this time.
const STEP_TIME_BUDGET: Duration = Duration::from_secs(1);
const RESTORE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long live runners get to restore a file from their copies.
pub const RESTORE_TIMEOUT: Duration = Duration::from_secs(8);

/// Lets the live runners restore the indexes that a change may need and `sets` lacks. Returns whether it has waited for them.
pub(super) async fn restore_lost_sets(
    store: &dyn Store,
    releases: &ReleaseHistory,
    change: &ReleaseChangeRequest,
    sets: &HandlerSetsById,
) -> Result<bool, ActionError> {
    let needed_release_count = match change {
        ReleaseChangeRequest::Unpin { .. } => 0,
        ReleaseChangeRequest::Deploy { .. }
        | ReleaseChangeRequest::Candidate { .. }
        | ReleaseChangeRequest::Promote {}
        | ReleaseChangeRequest::Abort {} => 1,
        _ => releases.list.len(),
    };
    let needed_releases = releases.list.iter().rev().take(needed_release_count);
    let lost_sets: Vec<_> = needed_releases
        .flat_map(|release| release.sets())
        .filter(|set| !sets.contains_key(set))
        .collect();
    if lost_sets.is_empty() {
        return Ok(false);
    }

    let live = runners::read_live(store).await?;
    if !live.iter().any(|runner| runner.has_releases()) {
        return Ok(false);
    }

    // After each write of the record, runners restore the files that are not listed as whole.
    for (hash, listed) in files::read_catalog(store).await? {
        if lost_sets.contains(&&hash) {
            let file = FileHashAndSize {
                hash,
                bytes: listed.bytes,
            };
            files::write_catalog_entries(store, &[&file], FileUploadState::Open).await?;
        }
    }
    VersionedReleasesRecord::read(store)
        .await?
        .write(store)
        .await?;

    let deadline = monotonic() + RESTORE_TIMEOUT;
    for set in lost_sets {
        while monotonic() < deadline && files::read_index(store, set).await?.is_none() {
            tokio::time::sleep(RESTORE_POLL_INTERVAL).await;
        }
    }
    Ok(true)
}

/// Removes unused files and verifies the needed ones for about [`STEP_TIME_BUDGET`], and saves its progress in
/// the pending change. Returns the files to upload.
pub(super) async fn check_next_files(
    store: &dyn Store,
    releases: &ReleaseHistory,
    pending: &PendingRelease,
) -> Result<Vec<MissingDeployFile>, ActionError> {
    let id = pending.release.id;
    let sets = files::read_sets(store, &Vec::from_iter(releases.all())).await?;
    let needed_sets = pending.release.sets();
    if let Some(set) = needed_sets.into_iter().find(|set| !sets.contains_key(set)) {
        return Err(ActionError::conflict(format!(
            "the store has lost set {}: run the command again",
            set.short()
        )));
    }

    let used = releases.files(&sets);
    let mut catalog = files::read_catalog(store).await?;
    let deadline = monotonic() + STEP_TIME_BUDGET;

    // Remove unused files, and partial uploads of the wrong size.
    for (hash, listed) in catalog.clone() {
        match used.get(&hash) {
            Some((_, file)) if file.bytes == listed.bytes => continue,
            Some((name, file)) if listed.is_whole => {
                let expected = listed.bytes;
                let got = file.bytes;
                return Err(ActionError::usage(format!(
                    "{name}: expected {expected} bytes in the index, got {got}"
                )));
            }
            _ => catalog.remove(&hash),
        };

        // A later holder of the deploy lock may need this file.
        renew_lease(store, id, |_| ()).await?;
        let file = FileHashAndSize {
            hash,
            bytes: listed.bytes,
        };
        files::remove(store, &file).await?;
        if monotonic() > deadline {
            return Ok(Vec::new());
        }
    }

    let needed = Vec::from_iter(pending.release.files(&sets).into_values());
    let is_whole = |file: &FileHashAndSize| {
        catalog
            .get(&file.hash)
            .is_some_and(|listed| listed.is_whole)
    };
    let mut missing: Vec<_> = needed
        .iter()
        .filter(|(_, file)| !catalog.contains_key(&file.hash))
        .collect();

    // Hashes are checked only once the catalog lists every file.
    let mut verified_count = 0;
    if missing.is_empty() {
        verified_count = pending.verified;
        for named_file @ (_, file) in needed.iter().skip(pending.verified) {
            if files::read(store, file).await?.is_none() {
                missing.push(named_file);
            } else if !is_whole(file) {
                files::write_catalog_entries(store, &[file], FileUploadState::Whole).await?;
            }

            if missing.is_empty() {
                verified_count += 1;
            }
            if monotonic() > deadline {
                break;
            }
        }
    }

    renew_lease(store, id, |pending| {
        pending.verified = verified_count;
        pending.loading = verified_count >= needed.len();
    })
    .await?;

    let missing_files = Vec::from_iter(missing.iter().map(|(_, file)| file));
    files::write_catalog_entries(store, &missing_files, FileUploadState::Open).await?;

    let to_upload = missing.into_iter().map(|(name, file)| MissingDeployFile {
        name: name.clone(),
        hash: file.hash.clone(),
        bytes: file.bytes,
    });
    Ok(to_upload.collect())
}

/// Removes the uploaded files that no release uses. It needs no room in the store.
pub(super) async fn remove_upload(store: &dyn Store, id: u64) -> Result<(), ActionError> {
    let mut uploaded = files::read_catalog(store).await?;
    let mut releases = VersionedReleasesRecord::read(store)
        .await?
        .canaries
        .releases;

    // A step that is still on its way may switch to verified files.
    if !own_pending_change(&mut releases, id)?.dry_run {
        uploaded.retain(|_, listed| !listed.is_whole);
    }

    releases.pending = None;
    let sets = files::read_sets(store, &Vec::from_iter(releases.all())).await?;
    let used = releases.files(&sets);
    uploaded.retain(|hash, _| !used.contains_key(hash));

    for (hash, listed) in uploaded {
        // A later holder of the deploy lock may need this file.
        let mut record = VersionedReleasesRecord::read(store).await?;
        own_pending_change(&mut record.canaries.releases, id)?;

        let file = FileHashAndSize {
            hash,
            bytes: listed.bytes,
        };
        files::remove(store, &file).await?;
    }
    Ok(())
}
