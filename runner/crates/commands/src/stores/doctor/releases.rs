//! Finds releases whose files are missing or damaged, and the size of all their files.

use std::collections::BTreeSet;

use hourhand_fleet::differences::list_first_few;
use hourhand_handlers::canary::CanariesRecord;
use hourhand_handlers::release::{Release, files};
use hourhand_store::maintain::examination::DiagnosticValues;
use hourhand_store::{DoctorFinding, FindingSeverity, Store, StoreError};

/// The names of these checks.
const CHECKS: [&str; 1] = ["release"];

/// Reads every file of every release, and adds their size to the facts.
pub(super) async fn check_all(
    store: &dyn Store,
    facts: &mut DiagnosticValues,
) -> Result<Vec<DoctorFinding>, StoreError> {
    let (record, bytes) = match tokio::try_join!(store.canaries(), files::bytes_used(store)) {
        Ok((stored, bytes)) => (stored.record, bytes),
        // The checks of permissions and of damage have the cause.
        Err(StoreError::Refused { .. }) => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    facts.add_known("releases_bytes", (bytes > 0).then_some(bytes));

    match find_damaged_releases(store, &record).await {
        Err(error @ StoreError::Refused { .. }) => {
            let message = format!("they cannot be checked: {error}");
            let fix = "use the newest version of Hourhand that has written to this store";
            Ok(vec![release_finding(
                FindingSeverity::Warning,
                "releases".to_owned(),
                message,
                fix,
            )])
        }
        found => found,
    }
}

async fn find_damaged_releases(
    store: &dyn Store,
    record: &str,
) -> Result<Vec<DoctorFinding>, StoreError> {
    let mut releases = CanariesRecord::parse(record)?.releases;
    let pending_deploy = releases.pending.take();

    // An interrupted deploy is still pending, or has left only one complete file: its index.
    if pending_deploy.is_none()
        && releases.list.is_empty()
        && count_complete_files(store).await? > 1
    {
        let message = "the store has files of a deploy, but no release: the list of releases is lost, or the first deploy has failed";
        let fix = "start a runner that has served the last release and still has its cache directory, or deploy again";
        return Ok(vec![release_finding(
            FindingSeverity::Warning,
            "releases".to_owned(),
            message.to_owned(),
            fix,
        )]);
    }

    let sets = files::read_sets(store, &Vec::from_iter(&releases.list)).await?;
    let mut lost = BTreeSet::new();
    for (hash, (_, file)) in releases.files(&sets) {
        if files::read(store, &file).await?.is_none() {
            lost.insert(hash);
        }
    }

    // A deploy may have dropped releases and removed their files meanwhile.
    let latest = CanariesRecord::parse(&store.canaries().await?.record)?.releases;
    let mut findings = Vec::new();
    for release in latest.list.iter().rev() {
        if !releases.list.contains(release) {
            continue;
        }

        let mut lost_names = Vec::new();
        for set in release.sets() {
            if !sets.contains_key(set) {
                lost_names.push(format!("the index of set {}", set.short()));
            }
        }
        for (name, file) in release.files(&sets).into_values() {
            if lost.contains(&file.hash) {
                lost_names.push(name);
            }
        }

        if !lost_names.is_empty() {
            let is_current = latest.current() == Some(release);
            findings.push(lost_files_finding(release, is_current, &lost_names));
        }
    }
    Ok(findings)
}

async fn count_complete_files(store: &dyn Store) -> Result<usize, StoreError> {
    let catalog = files::read_catalog(store).await?;
    Ok(catalog.values().filter(|entry| entry.is_whole).count())
}

/// An error for the current release, and a warning for an earlier one.
fn lost_files_finding(release: &Release, is_current: bool, names: &[String]) -> DoctorFinding {
    let place = format!("release {}", release.number);
    let explain = |effect: &str| {
        format!(
            "{effect}, because files are missing or damaged: {}",
            list_first_few(names)
        )
    };

    if is_current {
        let message = explain("new runners cannot load it");
        release_finding(
            FindingSeverity::Error,
            place,
            message,
            "deploy its directory again",
        )
    } else {
        let message = explain("a rollback to it fails");
        release_finding(
            FindingSeverity::Warning,
            place,
            message,
            "to go back to it, deploy its directory",
        )
    }
}

fn release_finding(
    severity: FindingSeverity,
    place: String,
    message: String,
    fix: &str,
) -> DoctorFinding {
    DoctorFinding {
        check: CHECKS[0],
        severity,
        place,
        message,
        fix: Some(fix.to_owned()),
        repaired: None,
    }
}
