//! What this runner's heartbeats report about its handlers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_fleet::report::{
    ReleaseLoadProgress, ReportedKindVersion, ReportedReleaseProgress, RunnerReport,
};
use hourhand_fleet::retention_report::ReportedRetention;
use hourhand_handlers::{HandlerStatus, HandlersSnapshot};
use hourhand_store::BrokenModule;
use hourhand_telemetry::status::NotReadyReason;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ServedHandlers;
use super::file_reports::HandlerFileProblems;
use crate::databases::attempt::receipt_database;

/// Most notes in a heartbeat.
const NOTES_MAX: usize = 5;
/// Longest note in a heartbeat, in bytes.
pub(crate) const NOTE_BYTES_MAX: usize = 300;
/// Longest error of a release in a heartbeat, in bytes.
const RELEASE_ERROR_BYTES_MAX: usize = 1_000;

/// The parts of a heartbeat that come from one snapshot.
pub(crate) struct CachedHandlerReport {
    snapshot_generation: u64,
    /// The first modules that do not load, and whose kinds nothing else serves.
    pub(crate) broken: Vec<BrokenModule>,
    /// Without obstacles, databases and outbox tables, which change from one heartbeat to the next.
    pub(crate) report: RunnerReport,
}

pub(super) struct HandlerReportCache {
    state: Mutex<HandlerReportCacheState>,
    release_changed: Notify,
}

struct HandlerReportCacheState {
    release: Option<ReportedReleaseProgress>,
    /// The version of the canaries' record that the handlers follow.
    canaries_version: u64,
    cached: Option<Arc<CachedHandlerReport>>,
}

impl HandlerReportCache {
    pub(super) fn new(is_from_store: bool) -> Self {
        let release = is_from_store.then(ReportedReleaseProgress::default);
        let state = HandlerReportCacheState {
            release,
            canaries_version: 0,
            cached: None,
        };

        Self {
            state: Mutex::new(state),
            release_changed: Notify::new(),
        }
    }
}

impl ServedHandlers {
    /// Sets what the heartbeats report about releases, and requests a heartbeat if that changed.
    pub(crate) fn report_release(&self, mut release: ReportedReleaseProgress) {
        if let Some((_, ReleaseLoadProgress::Failed(error) | ReleaseLoadProgress::Part(error))) =
            &mut release.next
        {
            *error = capped(std::mem::take(error), RELEASE_ERROR_BYTES_MAX);
        }

        let mut state = self.reporting.state.lock();
        if state.release.as_ref() != Some(&release) {
            state.release = Some(release);
            state.cached = None;
            self.reporting.release_changed.notify_one();
        }
    }

    /// Sets the version of the canaries' record that the heartbeats report.
    pub(crate) fn report_canaries_version(&self, version: u64) {
        let mut state = self.reporting.state.lock();
        state.canaries_version = version;
        state.cached = None;
    }

    /// Checks that the handlers let the runner start a due job. A broken file doesn't count while
    /// other handlers serve.
    pub(crate) fn check_ready(&self) -> Result<(), NotReadyReason> {
        let release = self.reporting.state.lock().release.clone();
        let release = release.unwrap_or_default();
        if release.current.is_some() && !release.has_stable {
            return Err(NotReadyReason::NoRelease);
        }

        let handlers = self.handler_report();
        let serves_nothing = handlers.report.versions.is_empty();
        match handlers.broken.first() {
            Some(module) if serves_nothing => Err(NotReadyReason::Broken(module.kind.clone())),
            _ => Ok(()),
        }
    }

    /// Resolves when the report about releases has changed.
    pub(crate) async fn report_changed(&self) {
        self.reporting.release_changed.notified().await;
    }

    /// What the next heartbeat reports about the handlers. Rebuilds it only after a change.
    pub(crate) fn handler_report(&self) -> Arc<CachedHandlerReport> {
        let mut state = self.reporting.state.lock();
        // The snapshot is read last, so it is at least as new as the release and the canaries'
        // record that are reported with it.
        let snapshot = self.registry.snapshot();

        if let Some(cached) = &state.cached
            && cached.snapshot_generation == snapshot.generation
        {
            return Arc::clone(cached);
        }

        let report = Arc::new(self.build_handler_report(&snapshot, &state));
        state.cached = Some(Arc::clone(&report));
        report
    }

    /// The permissions that handlers ask for and don't get, for the first few kinds.
    fn missing_grants(&self, snapshot: &HandlersSnapshot) -> BTreeMap<String, String> {
        snapshot
            .handlers()
            .filter(|(kind, handler)| !handler.not_granted.is_empty() && self.allows_kind(kind))
            .take(NOTES_MAX)
            .map(|(kind, handler)| {
                let note = capped(handler.not_granted.join("; "), NOTE_BYTES_MAX);
                (kind.to_string(), note)
            })
            .collect()
    }

    /// The first few distinct notes from loading the handler files, and how many more there are.
    fn load_notes(&self, snapshot: &HandlersSnapshot) -> Vec<String> {
        let is_allowed =
            |file: &&HandlerStatus| Name::new(&file.kind).is_ok_and(|kind| self.allows_kind(&kind));
        let files = snapshot.files.iter().filter(is_allowed);
        let distinct: BTreeSet<_> = files.flat_map(|file| &file.notes).collect();

        let more = distinct.len().saturating_sub(NOTES_MAX);
        let mut notes: Vec<_> = distinct
            .into_iter()
            .take(NOTES_MAX)
            .map(|note| capped(note.clone(), NOTE_BYTES_MAX))
            .collect();
        if more > 0 {
            notes.push(format!("the log has {more} more"));
        }
        notes
    }

    fn build_handler_report(
        &self,
        snapshot: &HandlersSnapshot,
        state: &HandlerReportCacheState,
    ) -> CachedHandlerReport {
        let mut report = RunnerReport {
            release: state.release.clone(),
            follows: state.canaries_version,
            ..RunnerReport::default()
        };

        let mut retention_by_kind = BTreeMap::new();
        for (kind, versions) in snapshot
            .kinds
            .iter()
            .filter(|(kind, _)| self.allows_kind(kind))
        {
            let serving = ReportedKindVersion {
                version: versions.stable.version.full_name(),
                source: versions.source,
            };
            report.versions.insert(kind.clone(), serving);
            retention_by_kind.insert(kind, self.retention.own_limits(&versions.stable));
        }
        report.retention = ReportedRetention::new(retention_by_kind.into_values());

        let trials_by_module: BTreeMap<_, _> = snapshot
            .candidates()
            .filter(|(kind, _)| self.allows_kind(kind))
            .map(|(_, candidate)| (&candidate.trial.module, &*candidate.trial))
            .collect();
        report.trials = trials_by_module.into_values().cloned().collect();

        if report.release.is_some() {
            report.notes = self.load_notes(snapshot);
        }

        let kinds_with_steps = snapshot
            .handlers_and_candidates()
            .filter(|(kind, handler)| handler.has_steps && self.allows_kind(kind))
            .map(|(kind, _)| kind.clone());
        report.steps = kinds_with_steps.collect();
        report.aliases = self.own_aliases(snapshot).collect();

        report.without_receipts = report.versions.keys().cloned().collect();
        for (kind, handler) in snapshot.handlers_and_candidates() {
            if receipt_database(handler).is_some() {
                report.without_receipts.remove(kind);
            }
        }
        report.not_granted = self.missing_grants(snapshot);

        // Once all stable versions of a release have loaded, only candidates and modules outside
        // this runner's `kinds` can be broken.
        let release = state.release.as_ref();
        let mut files = HandlerFileProblems::default();
        if !release.is_some_and(|release| release.has_stable) {
            files = HandlerFileProblems::from_snapshot(snapshot, |kind| self.allows_kind(kind));
        }
        report.refused = files.refused;
        report.ignored = files.ignored;

        CachedHandlerReport {
            snapshot_generation: snapshot.generation,
            broken: files.broken,
            report,
        }
    }
}
