//! The steps of every change of the releases: [`begin`], then [`advance`] until it is done, with [`put`] for the files that
//! it lacks; or [`give_up`].
//!
//! The steps keep no state outside the store, so that the HTTP API offers the same. Each is short, and safe to repeat after
//! a lost reply. Each renews the slot's lease, so the command must make one every few seconds.

use hourhand_config::DeploySettings;
use hourhand_fleet::differences::elsewhere;
use hourhand_fleet::runners;
use hourhand_handlers::canary::Canaries;
use hourhand_handlers::release::{
    Change, Changes, FileHash, Pending, Refused, Release, Releases, SLOT_LEASE_MS, Set, Sets,
    bytes_of, check_signature, files,
};
use hourhand_store::{Counted, Store, StoreError};
use hourhand_util::document::units_of_bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::advance::{MissingFile, Progress, RunnerProgress, RunnerState, Stage, advance};
pub use self::roll_back::roll_back;
pub use self::verify::RESTORED_WITHIN;
use super::exit::ActionError;

mod advance;
pub mod list;
mod roll_back;
mod verify;
mod warnings;

/// The ids of changes. They differ from the numbers of releases, and every JSON parser keeps them exact.
const IDS: std::ops::Range<u64> = 1 << 32..1 << 53;
/// The longest name of who makes a change, and the longest message, in characters.
const LINE_CHARS_MAX: usize = 200;
/// Most tries of a write that conflicts with other writers of the record.
const TRIES: usize = 20;

/// A random number that the client chooses for one deploy.
#[derive(JsonSchema)]
pub struct DeployId(#[schemars(range(min = IDS.start, max = IDS.end - 1))] pub u64);

/// The deploy or rollback to begin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewDeploy")]
pub struct Begin {
    /// All steps of one deploy have the same id.
    #[schemars(with = "DeployId")]
    pub id: u64,
    pub change: Change,
    /// Deploy although runners with a handlers directory serve other versions.
    #[serde(default)]
    pub beside_directories: bool,
    /// The value of `busy` in the last answer.
    #[serde(default)]
    pub waited_for: Option<Holder>,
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
pub enum Begun {
    /// Only if the deploy has begun: what it changes.
    Taken(Changes),
    /// Only if another deploy is in progress. Begin again with this value as `waited_for`. The answer is 409 once the other
    /// deploy advances.
    Busy(Holder),
}

/// A deploy or rollback in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeployUnderWay")]
pub struct Holder {
    #[schemars(with = "DeployId")]
    pub id: u64,
    pub by: String,
    /// Such as `deploy` or `pin of shop`.
    pub what: String,
    /// The end of its lease, in milliseconds since 1970. Unless it advances, another deploy may then replace it.
    pub until_ms: u64,
}

impl Holder {
    /// `None` if the lease has ended.
    fn of(pending: &Pending, now_ms: u64) -> Option<Self> {
        let Pending {
            release, until_ms, ..
        } = pending;
        pending.is_held(now_ms).then(|| Self {
            id: release.id,
            by: release.by.clone(),
            what: release.what.to_string(),
            until_ms: *until_ms,
        })
    }
}

impl From<Refused> for ActionError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::NotFound(why) => Self::not_found(why),
            Refused::Conflict(why) => Self::conflict(why),
        }
    }
}

impl Begin {
    /// A request without options, under a random id.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn new(change: Change) -> Result<Self, ActionError> {
        let random = getrandom::u64()
            .map_err(|error| ActionError::failed(format!("no random numbers: {error}")))?;
        let id = IDS.start + random % (IDS.end - IDS.start);
        Ok(Self {
            id,
            change,
            beside_directories: false,
            waited_for: None,
            message: None,
            dry_run: false,
        })
    }
}

/// Takes the slot for a change, after all checks that need no upload. `by` is who makes it.
///
/// # Errors
/// When the change is invalid or too large, or another command is making one. Then nothing is written.
pub async fn begin(
    store: &dyn Store,
    request: &Begin,
    by: &str,
    settings: &DeploySettings,
) -> Result<Begun, ActionError> {
    let &Begin {
        id,
        ref change,
        dry_run,
        ..
    } = request;
    if !IDS.contains(&id) {
        return Err(ActionError::usage(format!(
            "id: expected a random number from 2^32 to 2^53 - 1, got {id}"
        )));
    }
    let mut uploaded = Sets::new();
    if let Some((index, signature)) = change.upload() {
        let set = FileHash::of(index.as_bytes());
        check_signature(&settings.keys, &set, signature).map_err(ActionError::usage)?;
        uploaded.insert(
            set,
            Set::parse(index.as_bytes()).map_err(ActionError::usage)?,
        );
    }
    let mut has_asked = false;
    for _ in 0..TRIES {
        let mut record = Record::read(store).await?;
        let releases = &record.canaries.releases;
        if releases.list.iter().any(|release| release.id == id) {
            return Ok(Begun::Taken(Changes::default()));
        }
        if let Some(holder) = other_holder(releases, request, record.now_ms)? {
            return Ok(Begun::Busy(holder));
        }
        let mut sets = files::read_sets(store, &Vec::from_iter(&releases.list)).await?;
        sets.extend(uploaded.clone());
        if !std::mem::replace(&mut has_asked, true)
            && verify::ask_for_sets(store, releases, change, &sets).await?
        {
            continue;
        }
        let mut release = record.canaries.plan(change, id, &first_line(by), &sets)?;
        let of_canary = release
            .message
            .filter(|_| matches!(change, Change::Promote {}));
        release.message = request.message.as_deref().map(first_line).or(of_canary);
        let releases = &mut record.canaries.releases;
        let changes = Changes::between(releases.current(), &release, &sets);
        let before = releases
            .current()
            .map(|it| with_steps(it, &sets))
            .unwrap_or_default();
        super::open_runs::check(store, &before, &with_steps(&release, &sets)).await?;
        if matches!(change, Change::Deploy { .. }) && !request.beside_directories {
            check_directories(store, &release, &sets).await?;
        }
        let (base, until_ms) = (
            releases.current().map(|current| current.id),
            record.now_ms + SLOT_LEASE_MS,
        );
        // An unpin needs no file that the current release doesn't have, and the loss of another pin must not stop it.
        let (since_ms, loading) = (record.now_ms, matches!(change, Change::Unpin { .. }));
        releases.pending = Some(Pending {
            release,
            base,
            until_ms,
            since_ms,
            verified: 0,
            loading,
            dry_run,
        });
        // Other changes add no file, and must work after the limit was lowered.
        if change.upload().is_some() {
            let trimmed = if dry_run {
                &mut releases.clone()
            } else {
                releases
            };
            make_room(trimmed, &sets, settings.bytes)?;
        }
        if !record.write(store).await? {
            continue;
        }
        if let Some(((index, _), set)) = change.upload().zip(uploaded.keys().next())
            && files::read_index(store, set).await?.is_none()
        {
            files::write(store, set, index.as_bytes()).await?;
        }
        return Ok(Begun::Taken(changes));
    }
    Err(keeps_changing())
}

/// The kinds that have steps in a stable version or a candidate.
fn with_steps(release: &Release, sets: &Sets) -> Vec<hourhand_core::names::Name> {
    let candidates = release
        .candidates
        .iter()
        .filter_map(|(name, it)| it.place.module(name, sets));
    release
        .modules(sets)
        .unwrap_or_default()
        .into_values()
        .chain(candidates)
        .flat_map(|it| it.steps)
        .collect()
}

fn first_line(text: &str) -> String {
    let line = text.trim().lines().next().unwrap_or_default();
    line.chars()
        .filter(|char| !char.is_control())
        .take(LINE_CHARS_MAX)
        .collect()
}

/// The command to wait for, if there is one. A change that goes back takes the slot from a deploy.
fn other_holder(
    releases: &Releases,
    request: &Begin,
    now_ms: u64,
) -> Result<Option<Holder>, ActionError> {
    use Change::{Abort, ModuleRollback, Pin, Rollback};
    let goes_back = matches!(
        request.change,
        Rollback { .. } | Abort {} | ModuleRollback { .. } | Pin { .. }
    );
    let pending = releases
        .pending
        .as_ref()
        .filter(|pending| !(goes_back && pending.release.what.is_deploy()));
    let holder = pending.and_then(|pending| Holder::of(pending, now_ms));
    let holder = holder.filter(|holder| holder.id != request.id);
    let Some(waited_for) = &request.waited_for else {
        return Ok(holder);
    };
    if let Some(won) = releases
        .list
        .iter()
        .find(|release| release.id == waited_for.id)
    {
        return Err(ActionError::conflict(format!(
            "the {} by {} came first, and is release {}: to replace it, run the command again",
            won.what, won.by, won.number
        )));
    }
    match holder {
        Some(Holder { what, by, .. }) if holder.as_ref() != Some(waited_for) => {
            Err(ActionError::conflict(format!(
                "the {what} by {by} is under way: run the command again when it has ended"
            )))
        }
        _ => Ok(holder),
    }
}

async fn check_directories(
    store: &dyn Store,
    release: &Release,
    sets: &Sets,
) -> Result<(), ActionError> {
    let mut live = runners::live(store).await?;
    live.retain(|runner| {
        runner
            .report
            .as_ref()
            .is_none_or(|report| report.release.is_none())
    });
    let modules = release.modules(sets).unwrap_or_default();
    let kinds = modules.values().flat_map(|it| {
        it.kinds
            .iter()
            .map(|kind| (kind.clone(), it.version().full_name()))
    });
    let lines = elsewhere(&live, &kinds.collect());
    if lines.is_empty() {
        return Ok(());
    }
    Err(ActionError::conflict(format!(
        "{}\nthese runners take their handlers from a directory, so a deploy doesn't reach them: set handlers_from = \
         \"store\" there, or add --beside-directories",
        lines.join("\n")
    )))
}

/// Drops old releases until the files of the others and of the pending one fit.
fn make_room(releases: &mut Releases, sets: &Sets, bytes_max: u64) -> Result<(), ActionError> {
    if releases.drop_until(sets, |releases| {
        bytes_of(&releases.files(sets)) <= bytes_max
    }) {
        return Ok(());
    }
    let kept = Vec::from_iter(
        releases
            .list
            .iter()
            .map(|release| format!("release {}", release.number)),
    );
    let beside = match kept.is_empty() {
        true => String::new(),
        false => format!(
            " together with {}, which must stay for a rollback",
            kept.join(" and ")
        ),
    };
    Err(ActionError::usage(format!(
        "the set needs {} bytes{beside}, and deploy_bytes is {}: raise that setting, or deploy smaller modules",
        bytes_of(&releases.files(sets)),
        units_of_bytes(bytes_max)
    )))
}

/// Writes a part of a file that [`advance`] has named: [`files::PUT_BYTES_MAX`] bytes at a multiple of that, or the rest.
///
/// # Errors
/// When the change has lost the slot, or the part is of no such file.
pub async fn put(
    store: &dyn Store,
    id: u64,
    file: &FileHash,
    offset: u64,
    part: &[u8],
) -> Result<(), ActionError> {
    renew(store, id, |_| ()).await?;
    files::put(store, file, offset, part)
        .await
        .map_err(|error| match error {
            // Another try would take the room that new jobs need.
            StoreError::Full(_) => ActionError::failed(error.to_string())
                .and("the set doesn't fit: make room in the store"),
            _ => error.into(),
        })
}

/// Frees the slot and the room of an unfinished upload, so that the current release goes on serving. If the switch is made
/// already, returns the number of the release that this change has made.
///
/// # Errors
/// When the store is unavailable. Then the lease ends by itself.
pub async fn give_up(store: &dyn Store, id: u64) -> Result<Option<u64>, ActionError> {
    // If this fails, the next change removes them.
    let _ = verify::remove_upload(store, id).await;
    update(store, |Record { canaries, .. }| {
        canaries
            .releases
            .pending
            .take_if(|pending| pending.release.id == id);
        Ok(canaries
            .releases
            .list
            .iter()
            .find(|release| release.id == id)
            .map(|release| release.number))
    })
    .await
}

/// The record of canaries and releases, with the store's time.
struct Record {
    version: u64,
    canaries: Canaries,
    now_ms: u64,
}

impl Record {
    /// Fails for a record that this version can't read, so that it is never overwritten.
    async fn read(store: &dyn Store) -> Result<Self, ActionError> {
        let (stored, counts) = tokio::try_join!(store.canaries(), store.counts_of(Counted::None))?;
        Ok(Self {
            version: stored.version,
            canaries: Canaries::read(&stored.record)?,
            now_ms: counts.now_ms,
        })
    }

    /// False if another writer came first.
    async fn write(&self, store: &dyn Store) -> Result<bool, ActionError> {
        Ok(store
            .change_canaries(self.version, &self.canaries.record())
            .await?
            .is_some())
    }
}

/// Changes the record by compare-and-set. `change` runs again after a conflict.
async fn update<T>(
    store: &dyn Store,
    change: impl Fn(&mut Record) -> Result<T, ActionError>,
) -> Result<T, ActionError> {
    for _ in 0..TRIES {
        let mut record = Record::read(store).await?;
        let before = record.canaries.clone();
        let answer = change(&mut record)?;
        if record.canaries == before || record.write(store).await? {
            return Ok(answer);
        }
    }
    Err(keeps_changing())
}

/// Checks that a change still has the slot, renews its lease, and applies `change`. Returns the releases.
async fn renew(
    store: &dyn Store,
    id: u64,
    change: impl Fn(&mut Pending),
) -> Result<Releases, ActionError> {
    update(
        store,
        |&mut Record {
             ref mut canaries,
             now_ms,
             ..
         }| {
            let pending = slot(&mut canaries.releases, id)?;
            let unrenewed_ms = pending.until_ms.abs_diff(now_ms + SLOT_LEASE_MS);
            if unrenewed_ms > SLOT_LEASE_MS * 3 / 4 {
                pending.since_ms = now_ms;
            }
            // Every runner reads the record after each write, so not every step writes.
            if unrenewed_ms > SLOT_LEASE_MS / 5 {
                pending.until_ms = now_ms + SLOT_LEASE_MS;
            }
            change(pending);
            Ok(canaries.releases.clone())
        },
    )
    .await
}

/// The slot, if this change has it. A lease that has ended still counts until another command takes the slot.
fn slot(releases: &mut Releases, id: u64) -> Result<&mut Pending, ActionError> {
    match releases.pending.as_mut() {
        Some(pending) if pending.release.id == id => Ok(pending),
        Some(Pending { release, .. }) => Err(ActionError::conflict(format!(
            "the {} by {} has replaced this change: check `hourhand deploy list` before you run the command again",
            release.what, release.by
        ))),
        None => Err(ActionError::conflict(
            "the store no longer has this change: another one has replaced it, or the store has lost data. \
             Check `hourhand deploy list` before you run the command again",
        )),
    }
}

fn keeps_changing() -> ActionError {
    ActionError::conflict("the record of releases and canaries keeps changing: try again")
}
