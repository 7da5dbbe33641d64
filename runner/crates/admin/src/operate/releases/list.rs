//! Lists the releases for operators.

use hourhand_core::names::Name;
use hourhand_fleet::runners;
use hourhand_handlers::canary::CanariesRecord;
use hourhand_handlers::release::{
    DeployPublicKey, HandlerSetsById, ModuleIndexEntry, Release, ReleaseAction,
    ReleaseChangeRequest, ReleaseDiff, check_signature, files, total_bytes,
};
use hourhand_store::Store;
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DeployLockHolder, VersionedReleasesRecord};
use crate::operate::exit::ActionError;

/// All releases, the current one first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Releases")]
pub struct ReleaseListOut {
    #[serde(rename = "items")]
    pub releases: Vec<ReleaseOut>,
    /// Always `null`, because the list is complete.
    pub cursor: Option<String>,
    /// The deploy or rollback in progress.
    pub pending: Option<DeployLockHolder>,
    /// The number of the release that a rollback goes to; `null` if there is none, or it is `refused`.
    pub rollback_to: Option<u64>,
    /// The size of the files of all releases, each counted once.
    pub bytes: u64,
}

/// A release of handlers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Release")]
pub struct ReleaseOut {
    pub number: u64,
    /// The time of the switch to this release.
    #[schemars(with = "schema::TimestampSchema")]
    pub at: String,
    /// `cli:USER@HOST`, `http:TOKEN`, or `canary` for the promotion of a single canary.
    pub by: String,
    /// How the release was made, such as `deploy` or `pin of shop`.
    pub what: String,
    /// The message of its deploy, such as a commit.
    pub message: Option<String>,
    /// The first 12 digits of the hash of its set of files.
    pub set: String,
    /// Whether one key has signed all its sets. Runners check whose key it is.
    pub signed: bool,
    /// Whether a live runner refuses it, because none of its `deploy_keys` has signed it.
    #[serde(default)]
    pub refused: bool,
    /// Whether a rollback has left or skipped this release.
    pub left: bool,
    /// Relative to the previous release in the list. Empty if all earlier releases were dropped.
    pub changes: ReleaseDiff,
    pub modules: Vec<ReleaseModuleOut>,
}

/// A module of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ReleaseModuleOut {
    pub name: String,
    #[schemars(with = "Vec<schema::NameSchema>")]
    pub kinds: Vec<Name>,
    /// `MODULE+MANIFEST` in short hashes.
    pub version: String,
    pub pinned: bool,
    /// The version of its candidate.
    pub candidate: Option<String>,
    /// The state of that candidate's canary.
    pub canary: Option<String>,
}

/// Reads the record of canaries and releases, and the indexes of all its file sets.
///
/// # Errors
/// When the store is unavailable, or this version can't read them.
pub async fn read_record_and_sets(
    store: &dyn Store,
) -> Result<(CanariesRecord, HandlerSetsById), ActionError> {
    let canaries = CanariesRecord::parse(&store.canaries().await?.record)?;
    let sets = files::read_sets(store, &Vec::from_iter(canaries.releases.all())).await?;
    Ok((canaries, sets))
}

/// All releases as they are now.
///
/// # Errors
/// As [`read_record_and_sets`].
pub async fn list_releases(store: &dyn Store) -> Result<ReleaseListOut, ActionError> {
    let VersionedReleasesRecord {
        mut canaries,
        now_ms,
        ..
    } = VersionedReleasesRecord::read(store).await?;
    let pending = canaries
        .releases
        .pending
        .take()
        .and_then(|pending| DeployLockHolder::from_pending(&pending, now_ms));

    let releases = &canaries.releases;
    let list = &releases.list;
    let sets = files::read_sets(store, &Vec::from_iter(list)).await?;
    let keys = read_deploy_keys(store).await?;

    let newest_first = list.iter().enumerate().rev().map(|(index, release)| {
        let previous = list[..index].last();
        ReleaseOut::new(release, previous, &sets, &canaries, &keys)
    });

    let planned_rollback =
        releases.plan_release(&ReleaseChangeRequest::Rollback { to: None }, 0, "", &sets);
    let rollback_to = if let Ok(planned) = planned_rollback
        && let ReleaseAction::Rollback(number) = planned.what
        && !is_refused(&planned, &keys)
    {
        Some(number)
    } else {
        None
    };

    Ok(ReleaseListOut {
        releases: newest_first.collect(),
        cursor: None,
        pending,
        rollback_to,
        bytes: total_bytes(&releases.files(&sets)),
    })
}

/// The `deploy_keys` of each live runner that takes its handlers from the store.
async fn read_deploy_keys(store: &dyn Store) -> Result<Vec<Vec<DeployPublicKey>>, ActionError> {
    let live = runners::read_live(store).await?;
    let mut keys: Vec<Vec<DeployPublicKey>> = live
        .into_iter()
        .filter_map(|runner| runner.report?.release)
        .map(|report| report.keys.iter().flat_map(|key| key.parse()).collect())
        .collect();

    keys.dedup();
    Ok(keys)
}

/// Whether a runner rejects the release's signatures. `keys` has the `deploy_keys` of each runner.
fn is_refused(release: &Release, keys: &[Vec<DeployPublicKey>]) -> bool {
    let is_set_refused = |set| {
        keys.iter()
            .any(|keys| check_signature(keys, set, release.signatures.get(set)).is_err())
    };
    release.sets().into_iter().any(is_set_refused)
}

impl ReleaseOut {
    fn new(
        release: &Release,
        previous: Option<&Release>,
        sets: &HandlerSetsById,
        canaries: &CanariesRecord,
        keys: &[Vec<DeployPublicKey>],
    ) -> Self {
        let module_out = |(name, module): (String, ModuleIndexEntry)| {
            let candidate = release.candidates.get(&name);
            let canary = candidate
                .and_then(|candidate| canaries.find(&candidate.kinds, &candidate.versions));
            let candidate_module =
                candidate.and_then(|candidate| candidate.place.module(&name, sets));

            ReleaseModuleOut {
                version: module.version().full_name(),
                kinds: module.kinds,
                pinned: release.pins.contains_key(&name),
                candidate: candidate_module.map(|module| module.version().full_name()),
                canary: canary.map(|canary| canary.state.as_str().to_owned()),
                name,
            }
        };
        let modules = release.modules(sets).into_iter().flatten();

        let was_previous_dropped = previous.is_none() && release.number != 1;
        let changes = if was_previous_dropped {
            ReleaseDiff::default()
        } else {
            ReleaseDiff::between(previous, release, sets)
        };

        Self {
            number: release.number,
            at: rfc3339(release.at_ms),
            by: release.by.clone(),
            what: release.what.to_string(),
            set: release.set.short().to_owned(),
            signed: release.is_signed(),
            refused: is_refused(release, keys),
            message: release.message.clone(),
            left: release.left,
            changes,
            modules: modules.map(module_out).collect(),
        }
    }
}
