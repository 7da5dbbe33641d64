//! Releases whose files are missing or damaged, and the room that all files take.

use std::collections::BTreeSet;

use hourhand_fleet::differences::some;
use hourhand_handlers::canary::Canaries;
use hourhand_handlers::release::{Release, files};
use hourhand_store::maintain::examination::Facts;
use hourhand_store::{Finding, Severity, Store, StoreError};

/// The names of these checks.
const CHECKS: [&str; 1] = ["release"];

/// Reads every file of every release, and adds their size to the facts.
pub(super) async fn look(store: &dyn Store, facts: &mut Facts) -> Result<Vec<Finding>, StoreError> {
    let (record, bytes) = match tokio::try_join!(store.canaries(), files::bytes_used(store)) {
        Ok((stored, bytes)) => (stored.record, bytes),
        // The checks of permissions and of damage have the cause.
        Err(StoreError::Refused(_)) => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    facts.add_known("releases_bytes", (bytes > 0).then_some(bytes));
    match damaged(store, &record).await {
        Err(error @ StoreError::Refused(_)) => {
            let (message, fix) = (
                format!("they cannot be checked: {error}"),
                "use the newest version of Hourhand that has written to this store",
            );
            Ok(vec![finding(
                Severity::Warning,
                "releases".to_owned(),
                message,
                fix,
            )])
        }
        found => found,
    }
}

async fn damaged(store: &dyn Store, record: &str) -> Result<Vec<Finding>, StoreError> {
    let mut releases = Canaries::read(record)?.releases;
    // A deploy that is cut short leaves only its index whole, or keeps the slot.
    if releases.pending.take().is_none()
        && releases.list.is_empty()
        && files::catalog(store)
            .await?
            .values()
            .filter(|listed| listed.is_whole)
            .count()
            > 1
    {
        let message = "the store has files of a deploy, but no release: the list of releases is lost, or the first deploy has failed";
        let fix = "start a runner that has served the last release and still has its cache directory, or deploy again";
        return Ok(vec![finding(
            Severity::Warning,
            "releases".to_owned(),
            message.to_owned(),
            fix,
        )]);
    }
    let (sets, mut lost) = (
        files::read_sets(store, &Vec::from_iter(&releases.list)).await?,
        BTreeSet::new(),
    );
    for (hash, (_, file)) in releases.files(&sets) {
        if files::read(store, &file).await?.is_none() {
            lost.insert(hash);
        }
    }
    // A deploy may have dropped releases and removed their files meanwhile.
    let now = Canaries::read(&store.canaries().await?.record)?.releases;
    let of_release = |release: &Release| {
        let indexes = release
            .sets()
            .into_iter()
            .filter(|set| !sets.contains_key(*set));
        let mut names =
            Vec::from_iter(indexes.map(|set| format!("the index of set {}", set.short())));
        names.extend(
            release
                .files(&sets)
                .into_values()
                .filter(|(_, file)| lost.contains(&file.hash))
                .map(|it| it.0),
        );
        let (severity, effect, fix) = match now.current() == Some(release) {
            true => (
                Severity::Error,
                "new runners cannot load it",
                "deploy its directory again",
            ),
            false => (
                Severity::Warning,
                "a rollback to it fails",
                "to go back to it, deploy its directory",
            ),
        };
        (!names.is_empty()).then(|| {
            let message = format!(
                "{effect}, because files are missing or damaged: {}",
                some(&names)
            );
            finding(
                severity,
                format!("release {}", release.number),
                message,
                fix,
            )
        })
    };
    Ok(now
        .list
        .iter()
        .rev()
        .filter(|release| releases.list.contains(release))
        .filter_map(of_release)
        .collect())
}

fn finding(severity: Severity, place: String, message: String, fix: &str) -> Finding {
    Finding {
        check: CHECKS[0],
        severity,
        place,
        message,
        fix: Some(fix.to_owned()),
        repaired: None,
    }
}
