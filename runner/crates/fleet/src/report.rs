//! What a runner reports with each heartbeat about the versions that it serves, and about what keeps it from working.
//!
//! Each claim rewrites the heartbeat in the store, so the report has a short form there. It names no kind: its versions are
//! in the order of [`RunnerInfo::kinds`].

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::aliases::KindAliases;
use hourhand_core::names::Name;
use hourhand_handlers::ModuleOnCanaryTrial;
use hourhand_handlers::canary::CanaryVersions;
use hourhand_handlers::which_serves::ServingVersionSource;
use hourhand_store::work::session::NO_RECEIPTS;
use hourhand_store::{ReportsBySession, RunnerInfo, SessionId, SessionSnapshot};
use hourhand_util::schema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::database_wait::KindsWaitingForDatabase;
use crate::liveness::is_live;
use crate::origin_wait::KindsWaitingForWebhookServer;
use crate::outbox_report::{ClaimPauseForOutboxLag, OutboxTableHealthReport};
use crate::retention_report::ReportedRetention;
use crate::work::RunnerWorkload;

/// What one runner serves. A heartbeat has it as a [`CompactRunnerReport`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RunnerReport {
    /// The version of each kind that it serves.
    #[serde(skip)]
    pub versions: BTreeMap<Name, ReportedKindVersion>,
    /// The kinds among those whose jobs write no receipts, in any version that it has.
    /// Only [`hourhand_store::RegisteredSessions::may_have_receipts`] reads them from a heartbeat.
    #[serde(skip)]
    pub without_receipts: BTreeSet<Name>,
    /// The candidates that it has loaded, one for each module.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trials: Vec<ModuleOnCanaryTrial>,
    /// The first few files that don't load, although another version of their module serves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<RejectedHandlerFile>,
    /// The first few files that have no effect for another reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored: Vec<IgnoredHandlerFile>,
    /// The first few schedules that it rejects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<RejectedSchedule>,
    /// `Some` exactly if it takes its handlers from the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<ReportedReleaseProgress>,
    /// The first few notes on what the handlers of its release ask for and don't get.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The first few kinds that serve with less than they ask for, each with its notes. Candidates don't count.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub not_granted: BTreeMap<String, String>,
    /// What it can't do: see [`hourhand_core::troubles`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub troubles: BTreeMap<String, String>,
    /// How long it keeps finished jobs.
    #[serde(default, skip_serializing_if = "ReportedRetention::is_default")]
    pub retention: ReportedRetention,
    /// The version of the canaries' record that it follows.
    pub follows: u64,
    /// What keeps it from starting due jobs.
    #[serde(default, skip_serializing_if = "JobStartObstacles::is_empty")]
    pub obstacles: JobStartObstacles,
    /// The databases that its kinds wait for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<KindsWaitingForDatabase>,
    /// The servers that its webhooks wait for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<KindsWaitingForWebhookServer>,
    /// The outbox tables that it drains, by database.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub outboxes: BTreeMap<Name, OutboxTableHealthReport>,
    /// The outbox tables that it drains or waits for, by database.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub holds: BTreeMap<Name, ClaimPauseForOutboxLag>,
    /// Its recent attempts and its slots.
    pub work: RunnerWorkload,
    /// The kinds that have steps in its stable versions or candidates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Name>,
    /// The aliases that its handlers declare.
    #[serde(default, skip_serializing_if = "KindAliases::is_empty")]
    pub aliases: KindAliases,
}

/// What keeps a runner with free slots from starting due jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStartObstacles {
    /// Why its last claim failed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<String>,
    /// Its part in the limits of `[fleet]`, for the kinds that it has claimed lately.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fleet: BTreeMap<Name, ReportedFleetLimitUsage>,
    /// Whether all its slots have just been busy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_full: bool,
    /// The kinds that have just met a limit of this runner alone: the manifest's `concurrency`, memory, connections, or cores.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub no_room: Vec<Name>,
    /// The kinds among those whose running jobs wait for cores.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub short_of_cores: Vec<Name>,
    /// How many of its slots go only to kinds with few running jobs.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub reserved_slots: u32,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl JobStartObstacles {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// How much one runner uses of a kind's limits over all runners.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedFleetLimitUsage {
    /// The kind's `concurrency`.
    pub places: Option<u32>,
    /// The jobs of the kind that run on this runner.
    pub running: u32,
    /// The time between two starts at the kind's rate, in microseconds.
    pub interval_us: Option<u64>,
    /// The part of that rate which this runner has used lately, in percent.
    pub percent: u32,
    /// If a claim has just found nothing more to start, its time on the store's clock, in milliseconds since 1970.
    pub met_ms: Option<u64>,
}

/// The version that serves a kind on one runner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct ReportedKindVersion {
    /// `MODULE+MANIFEST` in short hashes. A missing manifest is `none`.
    pub version: String,
    /// `last` means that the version stays in service because the intended version can't serve.
    pub source: ServingVersionSource,
}

/// A file that a runner cannot load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RejectedHandlerFile {
    /// Its name, without the directory.
    pub file: String,
    /// The kinds that the other version serves.
    #[schemars(with = "Vec<schema::NameSchema>")]
    pub kinds: Vec<Name>,
    /// Why, in one short line.
    pub error: String,
}

/// A file in a runner's handlers directory that has no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IgnoredHandlerFile {
    /// Its name, without the directory.
    pub file: String,
    /// Why, in one short line.
    pub reason: String,
}

/// A table of `schedules.toml`, that file, or a schedule in the store, that a runner rejects.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RejectedSchedule {
    /// The name of the schedule, or `schedules.toml` if the whole file is rejected.
    pub name: String,
    /// Why, in one short line.
    pub error: String,
    /// Whether it is the store's version, which then doesn't fire. Beside a rejected table, the store's version goes on.
    pub is_stored: bool,
}

/// How far a runner has followed the releases in the store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedReleaseProgress {
    /// The number of the release that it serves.
    pub serves: Option<u64>,
    /// In place of that, the number of the release of which it serves only some modules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<u64>,
    /// Whether it has all stable versions of the release that it serves in whole or in part.
    #[serde(skip)]
    pub has_stable: bool,
    /// The number of the current release in the record that it read last.
    pub current: Option<u64>,
    /// What it loads beside that: the id of the pending change, or the number of the current release.
    pub next: Option<(u64, ReleaseLoadProgress)>,
    /// Its setting `deploy_keys`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// The first few reasons why jobs of the pending release may fail here. `None` unless the runner has checked it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnings: Option<Vec<String>>,
}

/// How far a runner has loaded a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReleaseLoadProgress {
    /// It fetches or compiles.
    Loading,
    /// It can switch.
    Ready,
    /// It can switch to a part, and loses no module that it serves now. The rest fails for this reason.
    Part(String),
    /// It cannot load the release, for this reason.
    Failed(String),
}

/// A runner with a recent heartbeat that is not stopping. It may still be loading.
#[derive(Debug, Clone)]
pub struct LiveRunner {
    /// Its session.
    pub session: SessionId,
    /// Its last heartbeat.
    pub info: RunnerInfo,
    /// `None` if its report can't be read. Then its versions are unknown.
    pub report: Option<RunnerReport>,
}

impl LiveRunner {
    /// Its candidate for the module with these kinds.
    pub fn trial(&self, kinds: &[Name]) -> Option<ModuleOnCanaryTrial> {
        let trials = &self.report.as_ref()?.trials;
        trials
            .iter()
            .find(|trial| trial.kinds.iter().any(|kind| kinds.contains(kind)))
            .cloned()
    }

    /// Its stable version of the module with these kinds, if it reports one.
    pub fn stable_version(&self, kinds: &[Name]) -> Option<&ReportedKindVersion> {
        kinds
            .iter()
            .find_map(|kind| self.report.as_ref()?.versions.get(kind))
    }

    /// Whether it has both of these recorded versions.
    pub fn has_trial(&self, kinds: &[Name], versions: &CanaryVersions) -> bool {
        self.trial(kinds)
            .is_some_and(|trial| versions.matches(&trial.versions))
    }

    /// Whether it has applied all promotions that it will, up to this version of the canaries' record.
    /// If it still has a promoted version as a candidate, its directory has ended that promotion.
    pub fn has_taken_promotions(&self, record_version: u64) -> bool {
        self.report
            .as_ref()
            .is_some_and(|report| report.release.is_none() && report.follows >= record_version)
    }

    /// Whether it takes its handlers from the store.
    pub fn has_releases(&self) -> bool {
        self.report
            .as_ref()
            .is_some_and(|report| report.release.is_some())
    }

    /// Its recent attempts and its slots.
    pub fn work(&self) -> Option<&RunnerWorkload> {
        Some(&self.report.as_ref()?.work)
    }

    /// The databases that its kinds wait for.
    pub fn database_waits(&self) -> impl Iterator<Item = &KindsWaitingForDatabase> {
        self.report.iter().flat_map(|report| &report.databases)
    }

    /// The servers that its webhooks wait for.
    pub fn origin_waits(&self) -> impl Iterator<Item = &KindsWaitingForWebhookServer> {
        self.report.iter().flat_map(|report| &report.origins)
    }

    /// Its outbox tables, by database.
    pub fn outboxes(&self) -> impl Iterator<Item = (&Name, &OutboxTableHealthReport)> {
        self.report.iter().flat_map(|report| &report.outboxes)
    }
}

/// The live runners, by name. `now_ms` is the store's clock.
pub fn live_runners(
    sessions: &[SessionSnapshot],
    reports: &ReportsBySession,
    now_ms: u64,
) -> Vec<LiveRunner> {
    let mut live = Vec::new();
    for snapshot in sessions {
        if is_live(snapshot, now_ms)
            && let Some(info) = &snapshot.info
            && !info.stopping
        {
            live.push(LiveRunner {
                session: snapshot.session.clone(),
                info: info.clone(),
                report: RunnerReport::from_heartbeat(snapshot, reports),
            });
        }
    }

    live.sort_by(|a, b| (&a.info.name, &a.session).cmp(&(&b.info.name, &b.session)));
    live
}

/// One report for each outbox table that any of these runners has.
pub fn merged_outbox_reports(runners: &[LiveRunner]) -> BTreeMap<Name, OutboxTableHealthReport> {
    let mut by_database = BTreeMap::<Name, OutboxTableHealthReport>::new();
    for (database, report) in runners.iter().flat_map(LiveRunner::outboxes) {
        by_database
            .entry(database.clone())
            .and_modify(|merged| merged.merge(report.clone()))
            .or_insert_with(|| report.clone());
    }
    by_database
}

const RECEIPTS: char = 'r';

/// A report in a heartbeat.
#[derive(Serialize, Deserialize)]
struct CompactRunnerReport {
    /// The versions of the kinds, separated by commas. An empty one repeats the one before.
    versions: String,
    /// The kinds whose source is not the [usual](RunnerReport::usual_source) one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    sources: BTreeMap<Name, ServingVersionSource>,
    /// One character for each kind: [`NO_RECEIPTS`] or [`RECEIPTS`].
    receipts: String,
    #[serde(flatten)]
    rest: RunnerReport,
}

impl RunnerReport {
    /// The kinds and the report for a heartbeat. They must be stored together, because the report lists
    /// its versions in the order of the kinds.
    pub fn into_heartbeat(mut self) -> (Vec<Name>, Box<RawValue>) {
        let versions = std::mem::take(&mut self.versions);

        let mut version_list = Vec::new();
        let mut previous = "";
        let mut unusual_sources = BTreeMap::new();
        let mut receipts = String::new();
        for (kind, ReportedKindVersion { version, source }) in &versions {
            let entry = if version == previous { "" } else { version };
            version_list.push(entry);
            previous = version;

            if *source != self.usual_source() {
                unusual_sources.insert(kind.clone(), *source);
            }

            let has_receipts = !self.without_receipts.contains(kind);
            receipts.push(if has_receipts { RECEIPTS } else { NO_RECEIPTS });
        }

        let compact = CompactRunnerReport {
            versions: version_list.join(","),
            sources: unusual_sources,
            receipts,
            rest: self,
        };
        let json = serde_json::value::to_raw_value(&compact).expect("names and numbers are JSON");
        (versions.into_keys().collect(), json)
    }

    /// The report of a session; `None` if it has none that can be read.
    pub fn from_heartbeat(snapshot: &SessionSnapshot, reports: &ReportsBySession) -> Option<Self> {
        let json = reports.get(&snapshot.session)?;
        let compact: CompactRunnerReport = serde_json::from_str(json.get()).ok()?;
        let mut report = compact.rest;

        let mut version_list = compact.versions.split(',');
        let mut version = "";
        for kind in &snapshot.info.as_ref()?.kinds {
            // An empty entry repeats the previous version.
            let entry = version_list.next()?;
            if !entry.is_empty() {
                version = entry;
            }

            let unusual_source = compact.sources.get(kind).copied();
            let serving = ReportedKindVersion {
                version: version.to_owned(),
                source: unusual_source.unwrap_or(report.usual_source()),
            };
            report.versions.insert(kind.clone(), serving);
        }
        Some(report)
    }

    fn usual_source(&self) -> ServingVersionSource {
        if self.release.is_some() {
            ServingVersionSource::Release
        } else {
            ServingVersionSource::Directory
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_store::RegisteredSessions;

    use super::*;
    use crate::database_wait::DependencyDownOrBusy;
    use crate::samples::{database_wait, name, session};

    #[test]
    fn a_report_is_read_as_it_was_written() {
        let serving = |kind, version: &str, source| {
            (
                name(kind),
                ReportedKindVersion {
                    version: version.to_owned(),
                    source,
                },
            )
        };
        let versions = [
            serving("a", "1+2", ServingVersionSource::Pin),
            serving("b", "1+2", ServingVersionSource::Release),
            serving("c", "3+none", ServingVersionSource::Release),
        ];
        let release = ReportedReleaseProgress {
            next: Some((7, ReleaseLoadProgress::Failed("no".into()))),
            ..Default::default()
        };
        let outbox = OutboxTableHealthReport {
            is_readable: true,
            waited_ms: 9,
            refused: Some(2),
            obstacle: None,
        };
        let full = RunnerReport {
            versions: versions.into(),
            release: Some(release),
            databases: vec![database_wait("shop", DependencyDownOrBusy::Busy, &["a"])],
            outboxes: [(name("shop"), outbox)].into(),
            ..RunnerReport::default()
        };

        for report in [RunnerReport::default(), full] {
            let (kinds, json) = report.clone().into_heartbeat();
            let mut snapshot = session(&[], 0);
            snapshot.info.as_mut().expect("info").kinds = kinds;
            assert_eq!(
                RunnerReport::from_heartbeat(&snapshot, &ReportsBySession::new()),
                None
            );
            assert_eq!(
                RunnerReport::from_heartbeat(&snapshot, &[(snapshot.session.clone(), json)].into()),
                Some(report)
            );
        }
    }

    #[test]
    fn only_the_heartbeat_of_its_own_session_rules_out_receipts_for_a_kind() {
        let version = ReportedKindVersion {
            version: "1".to_owned(),
            source: ServingVersionSource::Directory,
        };
        let report = RunnerReport {
            versions: ["charge", "mail"]
                .map(|kind| (name(kind), version.clone()))
                .into(),
            without_receipts: [name("mail")].into(),
            ..RunnerReport::default()
        };

        let snapshot = session(&["charge", "mail"], 0);
        let id = snapshot.session.clone();
        let registered = RegisteredSessions {
            sessions: vec![snapshot],
            reports: [(id.clone(), report.into_heartbeat().1)].into(),
        };

        let answers = ["charge", "mail", "unknown"]
            .map(|kind| registered.may_have_receipts(&id.0, &name(kind)));
        assert_eq!(answers, [true, false, true]);
        assert!(registered.may_have_receipts("unknown", &name("mail")));
    }
}
