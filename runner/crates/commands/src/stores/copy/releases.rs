//! Copies releases. Their list counts as one thing, and their files follow from it: the survey leaves them out.

use hourhand_core::names::Name;
use hourhand_handlers::canary::Canaries;
use hourhand_handlers::release::{File, Release, Releases, files};
use hourhand_store::maintain::copy::{
    CHANGED, Ledger, Plan, RELEASE, Seen, Survey, Thing, Version, digest,
};
use hourhand_store::{Counted, Store, StoreError};

const LOST: &str = "the source lacks files of its current release: `hourhand doctor` names them";

/// Adds the releases of a store to its survey.
pub(super) fn add(releases: &Releases, survey: &mut Survey) {
    let (Some(current), Ok(name)) = (releases.current(), Name::new("list")) else {
        return;
    };
    let decided = digest(&[current.definition().to_string().as_bytes()]);
    let text = serde_json::to_string(&releases.list).unwrap_or_default();
    survey.add(
        Thing::Record(RELEASE, name, text),
        Version {
            decided,
            progress: current.at_ms,
            ..Version::default()
        },
    );
}

fn list_of(seen: &Option<Seen>) -> Vec<Release> {
    super::records::text_of(seen)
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
    let (theirs, own) = (list_of(&step.source), list_of(&step.target));
    let written = async {
        let is_whole = write_files(from, to, if step.takes { &theirs } else { &own }).await?;
        match step.takes {
            true if !is_whole => Ok(Some(LOST)),
            takes => write_list(to, &own, takes.then_some(&theirs)).await,
        }
    };
    match written.await {
        Ok(None) => step.is_done = step.takes,
        Ok(Some(why)) => step.leave_out(why),
        Err(StoreError::Refused(_)) => step.leave_out("a store refuses it: see `hourhand doctor`"),
        Err(error) => return Err(error),
    }
    match ledger.as_mut().filter(|_| step.is_done) {
        Some(ledger) => ledger.add(&[step.entry()]).await,
        None => Ok(()),
    }
}

/// Gives the target the files of these releases, as far as the source has them. Returns whether the last one is whole.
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
    let (listed, mut lost) = (files::catalog(to).await?, Vec::<File>::new());
    for (hash, (_, file)) in releases.files(&sets) {
        if listed.get(&hash).is_some_and(|listed| listed.is_whole)
            && files::read(to, &file).await?.is_some()
        {
            continue;
        }
        match files::read(from, &file).await? {
            Some(bytes) => files::write(to, &hash, &bytes).await?,
            None => lost.push(file),
        }
    }
    Ok(list.last().is_none_or(|current| {
        let needed = current.files(&sets);
        current.sets().iter().all(|set| sets.contains_key(*set))
            && lost.iter().all(|file| !needed.contains_key(&file.hash))
    }))
}

/// Replaces the target's list, which was `surveyed`, by `new`. Returns why it has not.
async fn write_list(
    to: &dyn Store,
    surveyed: &[Release],
    new: Option<&Vec<Release>>,
) -> Result<Option<&'static str>, StoreError> {
    let (stored, now_ms) = (
        to.canaries().await?,
        to.counts_of(Counted::None).await?.now_ms,
    );
    let mut all = Canaries::read(&stored.record)?;
    if let Some(new) = new {
        // A deploy may have removed the new files as unused.
        if all.releases.list != surveyed
            || all
                .releases
                .pending
                .as_ref()
                .is_some_and(|it| it.is_held(now_ms))
        {
            return Ok(Some(CHANGED));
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
    if !all.release_promoted(now_ms) && new.is_none() {
        return Ok(None);
    }
    Ok(to
        .change_canaries(stored.version, &all.record())
        .await?
        .is_none()
        .then_some(CHANGED))
}
