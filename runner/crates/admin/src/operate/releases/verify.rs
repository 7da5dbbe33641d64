//! Brings the files of the pending release into order: removes those that no release uses, finds those that are missing,
//! and checks the hashes of all. Only the holder of the slot removes any.

use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_fleet::runners;
use hourhand_handlers::release::{Change, File, Pending, Releases, Sets, files};
use hourhand_store::Store;

use super::{MissingFile, Record, renew, slot};
use crate::operate::exit::ActionError;

/// A step begins no further file after this time.
const STEP: Duration = Duration::from_secs(1);

/// How long live runners get to restore a file from their copies.
pub const RESTORED_WITHIN: Duration = Duration::from_secs(8);

/// Lets the live runners restore the indexes that a change may need and `sets` lacks. Returns whether it has waited for them.
pub(super) async fn ask_for_sets(
    store: &dyn Store,
    releases: &Releases,
    change: &Change,
    sets: &Sets,
) -> Result<bool, ActionError> {
    let needed = match change {
        Change::Unpin { .. } => 0,
        Change::Deploy { .. }
        | Change::Candidate { .. }
        | Change::Promote {}
        | Change::Abort {} => 1,
        _ => releases.list.len(),
    };
    let mut lost = Vec::from_iter(
        releases
            .list
            .iter()
            .rev()
            .take(needed)
            .flat_map(|it| it.sets()),
    );
    lost.retain(|set| !sets.contains_key(set));
    if lost.is_empty()
        || !runners::live(store)
            .await?
            .iter()
            .any(|runner| runner.has_releases())
    {
        return Ok(false);
    }
    // After each write of the record, runners restore the files that are not listed as whole.
    for (hash, listed) in files::catalog(store)
        .await?
        .into_iter()
        .filter(|(hash, _)| lost.contains(&hash))
    {
        files::list(
            store,
            &[&File {
                hash,
                bytes: listed.bytes,
            }],
            false,
        )
        .await?;
    }
    Record::read(store).await?.write(store).await?;
    let until = monotonic() + RESTORED_WITHIN;
    for set in lost {
        while monotonic() < until && files::read_index(store, set).await?.is_none() {
            tokio::time::sleep(STEP / 5).await;
        }
    }
    Ok(true)
}

/// Does some of the work, and notes in the slot how far it is. Returns the files to upload.
pub(super) async fn step(
    store: &dyn Store,
    releases: &Releases,
    pending: &Pending,
) -> Result<Vec<MissingFile>, ActionError> {
    let id = pending.release.id;
    let sets = files::read_sets(store, &Vec::from_iter(releases.all())).await?;
    if let Some(set) = pending
        .release
        .sets()
        .into_iter()
        .find(|set| !sets.contains_key(set))
    {
        return Err(ActionError::conflict(format!(
            "the store has lost set {}: run the command again",
            set.short()
        )));
    }
    let (used, mut catalog, until) = (
        releases.files(&sets),
        files::catalog(store).await?,
        monotonic() + STEP,
    );
    for (hash, listed) in catalog.clone() {
        match used.get(&hash) {
            Some((_, file)) if file.bytes == listed.bytes => continue,
            Some((name, file)) if listed.is_whole => {
                let (expected, got) = (listed.bytes, file.bytes);
                return Err(ActionError::usage(format!(
                    "{name}: expected {expected} bytes in the index, got {got}"
                )));
            }
            _ => catalog.remove(&hash),
        };
        // A later holder of the slot may need this file.
        renew(store, id, |_| ()).await?;
        files::remove(
            store,
            &File {
                hash,
                bytes: listed.bytes,
            },
        )
        .await?;
        if monotonic() > until {
            return Ok(Vec::new());
        }
    }

    let needed = Vec::from_iter(pending.release.files(&sets).into_values());
    let is_whole = |file: &File| {
        catalog
            .get(&file.hash)
            .is_some_and(|listed| listed.is_whole)
    };
    let (mut missing, mut verified) = (Vec::new(), pending.verified);
    if needed
        .iter()
        .any(|(_, file)| !catalog.contains_key(&file.hash))
    {
        missing.extend(
            needed
                .iter()
                .filter(|(_, file)| !catalog.contains_key(&file.hash)),
        );
        verified = 0;
    } else {
        for named @ (_, file) in needed.iter().skip(verified) {
            if files::read(store, file).await?.is_none() {
                missing.push(named);
            } else if !is_whole(file) {
                files::list(store, &[file], true).await?;
            }
            verified += usize::from(missing.is_empty());
            if monotonic() > until {
                break;
            }
        }
    }
    renew(store, id, |pending| {
        (pending.verified, pending.loading) = (verified, verified >= needed.len())
    })
    .await?;
    files::list(
        store,
        &Vec::from_iter(missing.iter().map(|(_, file)| file)),
        false,
    )
    .await?;
    let out = |(name, File { hash, bytes }): &(String, File)| MissingFile {
        name: name.clone(),
        hash: hash.clone(),
        bytes: *bytes,
    };
    Ok(missing.into_iter().map(out).collect())
}

/// Removes the uploaded files that no release uses. It needs no room in the store.
pub(super) async fn remove_upload(store: &dyn Store, id: u64) -> Result<(), ActionError> {
    let mut uploaded = files::catalog(store).await?;
    let mut releases = Record::read(store).await?.canaries.releases;
    // A step that is still on its way may switch to verified files.
    if !slot(&mut releases, id)?.dry_run {
        uploaded.retain(|_, listed| !listed.is_whole);
    }
    releases.pending = None;
    let used = releases.files(&files::read_sets(store, &Vec::from_iter(releases.all())).await?);
    for (hash, listed) in uploaded
        .into_iter()
        .filter(|(hash, _)| !used.contains_key(hash))
    {
        slot(&mut Record::read(store).await?.canaries.releases, id)?;
        files::remove(
            store,
            &File {
                hash,
                bytes: listed.bytes,
            },
        )
        .await?;
    }
    Ok(())
}
