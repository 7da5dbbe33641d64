//! What operators see of the releases.

use hourhand_core::names::Name;
use hourhand_fleet::runners;
use hourhand_handlers::canary::Canaries;
use hourhand_handlers::release::{
    Change, Changes, Module, PublicKey, Release, Sets, What, bytes_of, check_signature, files,
};
use hourhand_store::Store;
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Holder, Record};
use crate::operate::exit::ActionError;

/// All releases, the current one first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Releases")]
pub struct Listing {
    #[serde(rename = "items")]
    pub releases: Vec<ReleaseOut>,
    /// Always `null`, because the list is complete.
    pub cursor: Option<String>,
    /// The deploy or rollback in progress.
    pub pending: Option<Holder>,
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
    #[schemars(with = "schema::Time")]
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
    pub changes: Changes,
    pub modules: Vec<ModuleOut>,
}

/// A module of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ModuleOut {
    pub name: String,
    #[schemars(with = "Vec<schema::Name>")]
    pub kinds: Vec<Name>,
    /// `MODULE+MANIFEST` in short hashes.
    pub version: String,
    pub pinned: bool,
    /// The version of its candidate.
    pub candidate: Option<String>,
    /// The state of that candidate's canary.
    pub canary: Option<String>,
}

/// The record with the indexes of all its sets.
///
/// # Errors
/// When the store is unavailable, or this version can't read them.
pub async fn read(store: &dyn Store) -> Result<(Canaries, Sets), ActionError> {
    let canaries = Canaries::read(&store.canaries().await?.record)?;
    let sets = files::read_sets(store, &Vec::from_iter(canaries.releases.all())).await?;
    Ok((canaries, sets))
}

/// All releases as they are now.
///
/// # Errors
/// As [`read`].
pub async fn all(store: &dyn Store) -> Result<Listing, ActionError> {
    let Record {
        mut canaries,
        now_ms,
        ..
    } = Record::read(store).await?;
    let pending = canaries
        .releases
        .pending
        .take()
        .and_then(|pending| Holder::of(&pending, now_ms));
    let (releases, list) = (&canaries.releases, &canaries.releases.list);
    let sets = files::read_sets(store, &Vec::from_iter(list)).await?;
    let reports = runners::live(store)
        .await?
        .into_iter()
        .filter_map(|runner| runner.report?.release);
    let mut keys =
        Vec::from_iter(reports.map(|it| it.keys.iter().flat_map(|key| key.parse()).collect()));
    keys.dedup();
    let out = |at: usize| ReleaseOut::new(&list[at], list[..at].last(), &sets, &canaries, &keys);
    Ok(Listing {
        releases: (0..list.len()).rev().map(out).collect(),
        cursor: None,
        pending,
        rollback_to: match releases.plan(&Change::Rollback { to: None }, 0, "", &sets) {
            Ok(
                next @ Release {
                    what: What::Rollback(number),
                    ..
                },
            ) if !is_refused(&next, &keys) => Some(number),
            _ => None,
        },
        bytes: bytes_of(&releases.files(&sets)),
    })
}

/// `keys` has the `deploy_keys` of each runner.
fn is_refused(release: &Release, keys: &[Vec<PublicKey>]) -> bool {
    let fails = |set| {
        keys.iter()
            .any(|keys| check_signature(keys, set, release.signatures.get(set)).is_err())
    };
    release.sets().into_iter().any(fails)
}

impl ReleaseOut {
    fn new(
        release: &Release,
        before: Option<&Release>,
        sets: &Sets,
        canaries: &Canaries,
        keys: &[Vec<PublicKey>],
    ) -> Self {
        let module = |(name, module): (String, Module)| {
            let candidate = release.candidates.get(&name);
            let canary =
                candidate.and_then(|candidate| canaries.of(&candidate.kinds, &candidate.versions));
            ModuleOut {
                version: module.version().full_name(),
                kinds: module.kinds,
                pinned: release.pins.contains_key(&name),
                candidate: candidate
                    .and_then(|it| Some(it.place.module(&name, sets)?.version().full_name())),
                canary: canary.map(|canary| canary.state.as_str().to_owned()),
                name,
            }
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
            changes: match before.is_some() || release.number == 1 {
                true => Changes::between(before, release, sets),
                false => Changes::default(),
            },
            modules: release
                .modules(sets)
                .into_iter()
                .flatten()
                .map(module)
                .collect(),
        }
    }
}
