//! The steps of a deploy, a rollback or any other change of the releases: [`begin`], then [`advance()`]
//! until it is done, with [`upload_part`] for the missing files; or [`abandon`].
//!
//! Only one change can be pending. It holds the deploy lock, which has a lease. Each step renews
//! that lease, so the command must make a step every few seconds.
//!
//! The steps keep no state outside the store, so the HTTP API can offer them too. Each is short, and
//! safe to repeat after a lost reply.

use hourhand_config::DeploySettings;
use hourhand_fleet::differences::describe_other_versions;
use hourhand_fleet::runners;
use hourhand_handlers::canary::CanariesRecord;
use hourhand_handlers::release::{
    FileHash, HandlerSetIndex, HandlerSetsById, PENDING_RELEASE_LEASE_MS, PendingRelease, Release,
    ReleaseChangeError, ReleaseChangeRequest, ReleaseDiff, ReleaseHistory, check_signature, files,
    total_bytes,
};
use hourhand_store::{QueueSelection, Store, StoreError};
use hourhand_util::document::format_size_bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::advance::{
    DeployProgress, DeployStage, MissingDeployFile, RunnerDeployProgress, RunnerDeployState,
    advance,
};
pub use self::roll_back::roll_back;
pub use self::verify::RESTORE_TIMEOUT;
use super::exit::ActionError;

mod advance;
mod decisions;
pub mod list;
mod roll_back;
mod verify;
mod warnings;

/// The ids of changes. They differ from the numbers of releases, and every JSON parser keeps them exact.
const DEPLOY_IDS: std::ops::Range<u64> = 1 << 32..1 << 53;
/// The maximum length of a release's author and of its message, in characters.
const LINE_CHARS_MAX: usize = 200;
/// How often a write is tried while it conflicts with other writers of the record.
const MAX_WRITE_ATTEMPTS: usize = 20;

/// A random number that the client chooses for one deploy.
#[derive(JsonSchema)]
pub struct DeployId(#[schemars(range(min = DEPLOY_IDS.start, max = DEPLOY_IDS.end - 1))] pub u64);

/// The deploy or rollback to begin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewDeploy")]
pub struct BeginDeployRequest {
    /// All steps of one deploy have the same id.
    #[schemars(with = "DeployId")]
    pub id: u64,
    pub change: ReleaseChangeRequest,
    /// Begin only if the release with this number is current. A rollback without `to` needs this after another rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// Deploy although that removes kinds or schedules. Without it, the answer is 409, and names them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub yes: bool,
    /// Deploy although runners with a handlers directory serve other versions.
    #[serde(default)]
    pub beside_directories: bool,
    /// The value of `busy` in the last answer.
    #[serde(default)]
    pub waited_for: Option<DeployLockHolder>,
    /// Describes the release, such as its commit. The first line is kept, up to 200 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Never switch, and drop no old release to make room. Giving up removes the uploaded files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// The answer to beginning a deploy. It has one of these two keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "DeployBegun")]
#[allow(clippy::large_enum_variant, reason = "a deploy has one")]
pub enum BeginDeployResponse {
    /// Only if the deploy has begun: what it changes.
    Taken(ReleaseDiff),
    /// Only if another deploy is in progress. Begin again with this value as `waited_for`. The answer is 409 once the other
    /// deploy advances.
    Busy(DeployLockHolder),
}

/// A deploy or rollback in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeployUnderWay")]
pub struct DeployLockHolder {
    #[schemars(with = "DeployId")]
    pub id: u64,
    pub by: String,
    /// Such as `deploy` or `pin of shop`.
    pub what: String,
    /// The end of its lease, in milliseconds since 1970. Unless it advances, another deploy may then replace it.
    pub until_ms: u64,
}

impl DeployLockHolder {
    /// `None` if the lease has ended.
    fn from_pending(pending: &PendingRelease, now_ms: u64) -> Option<Self> {
        let PendingRelease {
            release, until_ms, ..
        } = pending;
        pending.is_lease_valid(now_ms).then(|| Self {
            id: release.id,
            by: release.by.clone(),
            what: release.what.to_string(),
            until_ms: *until_ms,
        })
    }
}

impl From<ReleaseChangeError> for ActionError {
    fn from(error: ReleaseChangeError) -> Self {
        match error {
            ReleaseChangeError::NotFound(reason) => Self::not_found(reason),
            ReleaseChangeError::Conflict(reason) => Self::conflict(reason),
        }
    }
}

impl BeginDeployRequest {
    /// A request without options, under a random id.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn new(change: ReleaseChangeRequest) -> Result<Self, ActionError> {
        let random = getrandom::u64()
            .map_err(|error| ActionError::failed(format!("no random numbers: {error}")))?;
        let id = DEPLOY_IDS.start + random % (DEPLOY_IDS.end - DEPLOY_IDS.start);

        Ok(Self {
            id,
            change,
            from: None,
            yes: false,
            beside_directories: false,
            waited_for: None,
            message: None,
            dry_run: false,
        })
    }
}

/// Takes the deploy lock for a change, after all checks that need no upload. `by` names the operator.
///
/// # Errors
/// When the change is invalid or too large, or another command is making one. Then nothing is written.
pub async fn begin(
    store: &dyn Store,
    request: &BeginDeployRequest,
    by: &str,
    settings: &DeploySettings,
) -> Result<BeginDeployResponse, ActionError> {
    let &BeginDeployRequest {
        id,
        ref change,
        dry_run,
        ..
    } = request;

    if !DEPLOY_IDS.contains(&id) {
        return Err(ActionError::usage(format!(
            "id: expected a random number from 2^32 to 2^53 - 1, got {id}"
        )));
    }

    let mut uploaded = HandlerSetsById::new();
    if let Some((index, signature)) = change.upload() {
        let hash = FileHash::from_contents(index.as_bytes());
        check_signature(&settings.keys, &hash, signature).map_err(ActionError::usage)?;
        let set = HandlerSetIndex::parse(index.as_bytes()).map_err(ActionError::usage)?;
        uploaded.insert(hash, set);
    }

    let mut has_checked_for_lost_sets = false;
    for _ in 0..MAX_WRITE_ATTEMPTS {
        let mut record = VersionedReleasesRecord::read(store).await?;
        let releases = &record.canaries.releases;
        let has_switched_already = releases.list.iter().any(|release| release.id == id);
        if has_switched_already {
            return Ok(BeginDeployResponse::Taken(ReleaseDiff::default()));
        }
        if let Some(holder) = deploy_to_wait_for(releases, request, record.now_ms)? {
            return Ok(BeginDeployResponse::Busy(holder));
        }
        decisions::check_current_release(request, releases.current())?;

        let mut sets = files::read_sets(store, &Vec::from_iter(&releases.list)).await?;
        sets.extend(uploaded.clone());
        if !has_checked_for_lost_sets {
            has_checked_for_lost_sets = true;
            let has_waited = verify::restore_lost_sets(store, releases, change, &sets).await?;
            if has_waited {
                continue;
            }
        }

        let mut release = record
            .canaries
            .plan_release(change, id, &first_line(by), &sets)?;
        release.message = match (&request.message, change) {
            (Some(message), _) => Some(first_line(message)),
            // A promotion keeps the message of its canary.
            (None, ReleaseChangeRequest::Promote {}) => release.message,
            (None, _) => None,
        };

        let releases = &mut record.canaries.releases;
        let mut changes = ReleaseDiff::between(releases.current(), &release, &sets);
        check_planned_release(store, request, releases.current(), &release, &sets).await?;
        decisions::count_waiting_jobs(store, &release, &sets, &mut changes).await?;
        decisions::check_removals(request, &release, &changes)?;

        releases.pending = Some(PendingRelease {
            release,
            base: releases.current().map(|current| current.id),
            until_ms: record.now_ms + PENDING_RELEASE_LEASE_MS,
            since_ms: record.now_ms,
            verified: 0,
            // An unpin skips the verification. It needs only files of the current release, and
            // the loss of another pin's files must not stop it.
            loading: matches!(change, ReleaseChangeRequest::Unpin { .. }),
            dry_run,
        });

        // Other changes add no file, and must work after the limit was lowered.
        if change.upload().is_some() {
            let trimmed = if dry_run {
                &mut releases.clone()
            } else {
                releases
            };
            make_room(trimmed, &sets, settings.bytes_max)?;
        }

        if !record.write(store).await? {
            continue;
        }

        if let Some((index, _)) = change.upload()
            && let Some(set) = uploaded.keys().next()
            && files::read_index(store, set).await?.is_none()
        {
            files::write(store, set, index.as_bytes()).await?;
        }
        return Ok(BeginDeployResponse::Taken(changes));
    }

    Err(write_contention_error())
}

/// Rejects a release that would strand open runs, or that runners with a handlers directory
/// contradict.
async fn check_planned_release(
    store: &dyn Store,
    request: &BeginDeployRequest,
    current: Option<&Release>,
    planned: &Release,
    sets: &HandlerSetsById,
) -> Result<(), ActionError> {
    let kinds_before = current
        .map(|current| kinds_with_steps(current, sets))
        .unwrap_or_default();
    let kinds_after = kinds_with_steps(planned, sets);
    super::open_runs::ensure_not_stranded(store, &kinds_before, &kinds_after).await?;

    if matches!(request.change, ReleaseChangeRequest::Deploy { .. }) && !request.beside_directories
    {
        ensure_directory_runners_agree(store, planned, sets).await?;
    }
    Ok(())
}

/// The kinds that have steps in a stable version or a candidate.
fn kinds_with_steps(release: &Release, sets: &HandlerSetsById) -> Vec<hourhand_core::names::Name> {
    let candidates = release
        .candidates
        .iter()
        .filter_map(|(name, candidate)| candidate.place.module(name, sets));
    let stable = release.modules(sets).unwrap_or_default().into_values();

    stable
        .chain(candidates)
        .flat_map(|module| module.steps)
        .collect()
}

fn first_line(text: &str) -> String {
    let line = text.trim().lines().next().unwrap_or_default();
    line.chars()
        .filter(|char| !char.is_control())
        .take(LINE_CHARS_MAX)
        .collect()
}

/// The other change that holds the deploy lock, if the request must wait for it. A change that returns to
/// an earlier version doesn't wait for a deploy, and takes over its lock.
fn deploy_to_wait_for(
    releases: &ReleaseHistory,
    request: &BeginDeployRequest,
    now_ms: u64,
) -> Result<Option<DeployLockHolder>, ActionError> {
    use ReleaseChangeRequest::{Abort, ModuleRollback, Pin, Rollback};
    let goes_back = matches!(
        request.change,
        Rollback { .. } | Abort {} | ModuleRollback { .. } | Pin { .. }
    );
    let holder = match &releases.pending {
        Some(pending) if goes_back && pending.release.what.is_deploy() => None,
        Some(pending) if pending.release.id != request.id => {
            DeployLockHolder::from_pending(pending, now_ms)
        }
        _ => None,
    };
    let Some(waited_for) = &request.waited_for else {
        return Ok(holder);
    };

    let finished = releases
        .list
        .iter()
        .find(|release| release.id == waited_for.id);
    if let Some(winner) = finished {
        return Err(ActionError::conflict(format!(
            "the {} by {} came first, and is release {}: to replace it, run the command again",
            winner.what, winner.by, winner.number
        )));
    }

    match holder {
        Some(DeployLockHolder { what, by, .. }) if holder.as_ref() != Some(waited_for) => {
            Err(ActionError::conflict(format!(
                "the {what} by {by} is under way: run the command again when it has ended"
            )))
        }
        _ => Ok(holder),
    }
}

/// Fails if a runner with a handlers directory serves other versions than the release has.
async fn ensure_directory_runners_agree(
    store: &dyn Store,
    release: &Release,
    sets: &HandlerSetsById,
) -> Result<(), ActionError> {
    let mut directory_runners = runners::read_live(store).await?;
    directory_runners.retain(|runner| {
        runner
            .report
            .as_ref()
            .is_none_or(|report| report.release.is_none())
    });

    let modules = release.modules(sets).unwrap_or_default();
    let versions_by_kind = modules.values().flat_map(|module| {
        module
            .kinds
            .iter()
            .map(|kind| (kind.clone(), module.version().full_name()))
    });
    let differences = describe_other_versions(&directory_runners, &versions_by_kind.collect());
    if differences.is_empty() {
        return Ok(());
    }

    Err(ActionError::conflict(format!(
        "{}\nthese runners take their handlers from a directory, so a deploy doesn't reach them: set handlers_from = \
         \"store\" there, or add --beside-directories",
        differences.join("\n")
    )))
}

/// Drops old releases until the files of the others and of the pending one fit.
fn make_room(
    releases: &mut ReleaseHistory,
    sets: &HandlerSetsById,
    bytes_max: u64,
) -> Result<(), ActionError> {
    let fits = |releases: &ReleaseHistory| total_bytes(&releases.files(sets)) <= bytes_max;
    if releases.drop_oldest_until(sets, fits) {
        return Ok(());
    }

    let kept: Vec<_> = releases
        .list
        .iter()
        .map(|release| format!("release {}", release.number))
        .collect();
    let beside = if kept.is_empty() {
        String::new()
    } else {
        let kept = kept.join(" and ");
        format!(" together with {kept}, which must stay for a rollback")
    };

    Err(ActionError::usage(format!(
        "the set needs {} bytes{beside}, and deploy_bytes is {}: raise that setting, or deploy smaller modules",
        total_bytes(&releases.files(sets)),
        format_size_bytes(bytes_max)
    )))
}

/// Writes a part of a file that [`advance()`] has named: [`files::PUT_BYTES_MAX`] bytes at a multiple of that, or the rest.
///
/// # Errors
/// When the change has lost the deploy lock, or the part is of no such file.
pub async fn upload_part(
    store: &dyn Store,
    id: u64,
    file: &FileHash,
    offset: u64,
    part: &[u8],
) -> Result<(), ActionError> {
    renew_lease(store, id, |_| ()).await?;

    files::put_part(store, file, offset, part)
        .await
        .map_err(|error| match error {
            // Another try would take the room that new jobs need.
            StoreError::Full(_) => ActionError::failed(error.to_string())
                .with_appended_line("the set doesn't fit: make room in the store"),
            _ => error.into(),
        })
}

/// Frees the deploy lock and the room of an unfinished upload, so that the current release goes on serving. If the switch is made
/// already, returns the number of the release that this change has made.
///
/// # Errors
/// When the store is unavailable. Then the lease ends by itself.
pub async fn abandon(store: &dyn Store, id: u64) -> Result<Option<u64>, ActionError> {
    // If this fails, the next change removes the uploaded files.
    let _ = verify::remove_upload(store, id).await;

    update_record(store, |record| {
        let releases = &mut record.canaries.releases;
        releases.pending.take_if(|pending| pending.release.id == id);

        let switched_to = releases.list.iter().find(|release| release.id == id);
        Ok(switched_to.map(|release| release.number))
    })
    .await
}

/// The record of canaries and releases, with the store's time.
struct VersionedReleasesRecord {
    version: u64,
    canaries: CanariesRecord,
    now_ms: u64,
}

impl VersionedReleasesRecord {
    /// Fails for a record that this version can't read, so that it is never overwritten.
    async fn read(store: &dyn Store) -> Result<Self, ActionError> {
        let (stored, counts) =
            tokio::try_join!(store.canaries(), store.counts_of(QueueSelection::None))?;
        Ok(Self {
            version: stored.version,
            canaries: CanariesRecord::parse(&stored.record)?,
            now_ms: counts.now_ms,
        })
    }

    /// False if another writer came first.
    async fn write(&self, store: &dyn Store) -> Result<bool, ActionError> {
        let new_version = store
            .change_canaries(self.version, &self.canaries.to_json())
            .await?;
        Ok(new_version.is_some())
    }
}

/// Changes the record by compare-and-set. `change` runs again after a conflict.
async fn update_record<T>(
    store: &dyn Store,
    change: impl Fn(&mut VersionedReleasesRecord) -> Result<T, ActionError>,
) -> Result<T, ActionError> {
    for _ in 0..MAX_WRITE_ATTEMPTS {
        let mut record = VersionedReleasesRecord::read(store).await?;
        let before = record.canaries.clone();
        let answer = change(&mut record)?;

        if record.canaries == before || record.write(store).await? {
            return Ok(answer);
        }
    }
    Err(write_contention_error())
}

/// Checks that a change still has the deploy lock, renews its lease, and applies `change`. Returns the releases.
async fn renew_lease(
    store: &dyn Store,
    id: u64,
    change: impl Fn(&mut PendingRelease),
) -> Result<ReleaseHistory, ActionError> {
    update_record(store, |record| {
        let pending = own_pending_change(&mut record.canaries.releases, id)?;
        let renewed_until_ms = record.now_ms + PENDING_RELEASE_LEASE_MS;
        let lease_age_ms = pending.until_ms.abs_diff(renewed_until_ms);

        // After a long gap the store may have been unavailable, so runners get time to report again.
        if lease_age_ms > PENDING_RELEASE_LEASE_MS * 3 / 4 {
            pending.since_ms = record.now_ms;
        }
        // Every runner reads the record after each write, so not every step writes.
        if lease_age_ms > PENDING_RELEASE_LEASE_MS / 5 {
            pending.until_ms = renewed_until_ms;
        }

        change(pending);
        Ok(record.canaries.releases.clone())
    })
    .await
}

/// The pending change, if it has this id. An expired lease still counts until another command takes
/// the deploy lock.
fn own_pending_change(
    releases: &mut ReleaseHistory,
    id: u64,
) -> Result<&mut PendingRelease, ActionError> {
    match releases.pending.as_mut() {
        Some(pending) if pending.release.id == id => Ok(pending),
        Some(PendingRelease { release, .. }) => Err(ActionError::conflict(format!(
            "the {} by {} has replaced this change: check `hourhand deploy list` before you run the command again",
            release.what, release.by
        ))),
        None => Err(ActionError::conflict(
            "the store no longer has this change: another one has replaced it, or the store has lost data. \
             Check `hourhand deploy list` before you run the command again",
        )),
    }
}

fn write_contention_error() -> ActionError {
    ActionError::conflict("the record of releases and canaries keeps changing: try again")
}
