//! What this runner's heartbeats report about its handlers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hourhand_core::names::{NAME_BYTES_MAX, Name};
use hourhand_core::outcome::capped;
use hourhand_fleet::report::{Progress, RejectedSchedule, ReleaseReport, Report, Serving};
use hourhand_handlers::{HandlerStatus, Snapshot};
use hourhand_store::{BrokenModule, CandidateSeen};
use hourhand_telemetry::status::NotReady;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Served;
use super::file_reports::{FILES_MAX, FileReports};

/// Most candidates in a heartbeat.
const CANDIDATES_MAX: usize = 50;
/// Longest error of a schedule in a heartbeat, in bytes.
const SCHEDULE_ERROR_BYTES_MAX: usize = 300;
/// Most notes in a heartbeat.
const NOTES_MAX: usize = 5;
/// Longest note in a heartbeat, in bytes.
pub(crate) const NOTE_BYTES_MAX: usize = 300;
/// Longest error of a release in a heartbeat, in bytes.
const RELEASE_ERROR_BYTES_MAX: usize = 1_000;

/// The parts of a heartbeat that come from one snapshot.
pub(crate) struct Said {
    /// The snapshot's generation, and the version of the canaries' record.
    of: (u64, u64),
    /// The first modules that do not load, and whose kinds nothing else serves.
    pub(crate) broken: Vec<BrokenModule>,
    /// Without obstacles, databases and outbox tables, which change from one heartbeat to the next.
    pub(crate) report: Report,
}

pub(super) struct Reporting {
    state: Mutex<State>,
    release_changed: Notify,
}

struct State {
    release: Option<ReleaseReport>,
    /// The rejected schedules of the file, and those of the store.
    schedules: [Vec<RejectedSchedule>; 2],
    said: Option<Arc<Said>>,
}

impl Reporting {
    pub(super) fn new(is_from_store: bool) -> Self {
        let release = is_from_store.then(ReleaseReport::default);
        let state = State {
            release,
            schedules: Default::default(),
            said: None,
        };
        Self {
            state: Mutex::new(state),
            release_changed: Notify::new(),
        }
    }
}

impl Served {
    /// Sets what the heartbeats report about releases, and requests one if that is news.
    pub(crate) fn report_release(&self, mut release: ReleaseReport) {
        if let Some((_, Progress::Failed(why) | Progress::Part(why))) = &mut release.next {
            *why = capped(std::mem::take(why), RELEASE_ERROR_BYTES_MAX);
        }
        let mut state = self.reporting.state.lock();
        if state.release.as_ref() != Some(&release) {
            (state.release, state.said) = (Some(release), None);
            self.reporting.release_changed.notify_one();
        }
    }

    /// Sets the errors of schedules that the heartbeats report, by name: those of the store, or those of the file.
    pub(crate) fn report_schedules(&self, is_stored: bool, errors: BTreeMap<String, String>) {
        let rejected = |(name, error)| RejectedSchedule {
            name: capped(name, NAME_BYTES_MAX),
            error: capped(error, SCHEDULE_ERROR_BYTES_MAX),
            is_stored,
        };
        let rejected: Vec<_> = errors.into_iter().take(FILES_MAX).map(rejected).collect();
        let mut state = self.reporting.state.lock();
        if state.schedules[usize::from(is_stored)] != rejected {
            (state.schedules[usize::from(is_stored)], state.said) = (rejected, None);
        }
    }

    /// Whether the handlers let the runner start a due job. A stray file beside handlers that serve doesn't count.
    pub(crate) fn ready(&self) -> Result<(), NotReady> {
        let release = self
            .reporting
            .state
            .lock()
            .release
            .clone()
            .unwrap_or_default();
        if release.current.is_some() && !release.has_stable {
            return Err(NotReady::NoRelease);
        }
        let said = self.said();
        let broken = said
            .broken
            .first()
            .filter(|_| said.report.versions.is_empty());
        broken.map_or(Ok(()), |module| Err(NotReady::Broken(module.kind.clone())))
    }

    /// Resolves when there is news about releases to report.
    pub(crate) async fn release_changed(&self) {
        self.reporting.release_changed.notified().await;
    }

    /// What the next heartbeat reports about the handlers. It is built again only when something in it has changed.
    pub(crate) fn said(&self) -> Arc<Said> {
        let mut state = self.reporting.state.lock();
        // The snapshot is read last, so it is at least as new as the release and the record that are reported with it.
        let follows = self.canaries.get().version;
        let snapshot = self.registry.snapshot();
        let known = state
            .said
            .take()
            .filter(|said| said.of == (snapshot.generation, follows));
        let said = known.unwrap_or_else(|| Arc::new(self.say(&snapshot, &state, follows)));
        Arc::clone(state.said.insert(said))
    }

    fn not_granted(&self, snapshot: &Snapshot) -> BTreeMap<String, String> {
        let lacking = snapshot
            .handlers()
            .filter(|(kind, it)| !it.not_granted.is_empty() && self.wants(kind));
        lacking
            .take(NOTES_MAX)
            .map(|(kind, it)| {
                (
                    kind.to_string(),
                    capped(it.not_granted.join("; "), NOTE_BYTES_MAX),
                )
            })
            .collect()
    }

    fn say(&self, snapshot: &Snapshot, state: &State, follows: u64) -> Said {
        let (release, schedules) = (state.release.clone(), state.schedules.concat());
        let mut report = Report {
            release,
            schedules,
            follows,
            ..Report::default()
        };
        for (kind, versions) in snapshot.kinds.iter().filter(|(kind, _)| self.wants(kind)) {
            let serving = Serving {
                version: versions.stable.version.full_name(),
                source: versions.source,
            };
            report.versions.insert(kind.clone(), serving);
        }
        let trials = snapshot.candidates().filter(|(kind, _)| self.wants(kind));
        let trials: BTreeMap<_, _> = trials
            .map(|(_, it)| (&it.trial.module, &*it.trial))
            .collect();
        report.trials = trials.into_values().cloned().collect();
        if report.release.is_some() {
            let wanted =
                |file: &&HandlerStatus| Name::new(&file.kind).is_ok_and(|kind| self.wants(&kind));
            let notes = BTreeSet::from_iter(
                snapshot
                    .files
                    .iter()
                    .filter(wanted)
                    .flat_map(|file| &file.notes),
            );
            let more = notes.len().saturating_sub(NOTES_MAX);
            report.notes = notes
                .into_iter()
                .take(NOTES_MAX)
                .map(|it| capped(it.clone(), NOTE_BYTES_MAX))
                .collect();
            report
                .notes
                .extend((more > 0).then(|| format!("the log has {more} more")));
        }
        let with_steps = snapshot
            .handlers_and_candidates()
            .filter(|(_, it)| it.steps);
        report.steps = Some(
            with_steps
                .map(|(kind, _)| kind.clone())
                .filter(|it| self.wants(it))
                .collect(),
        );
        report.not_granted = self.not_granted(snapshot);

        // Beside all stable versions of a release, only candidates and modules outside this runner's `kinds` can be broken.
        let release = state.release.as_ref();
        let mut files = FileReports::default();
        if !release.is_some_and(|release| release.has_stable) {
            files = FileReports::of(snapshot, |kind| self.wants(kind));
        }
        report.refused = files.refused;
        report.ignored = files.ignored;

        Said {
            of: (snapshot.generation, follows),
            broken: files.broken,
            report,
        }
    }

    /// The candidates of this runner, for its heartbeats.
    pub(crate) fn candidates(&self) -> Vec<CandidateSeen> {
        let snapshot = self.registry.snapshot();
        let seen = snapshot
            .candidates()
            .map(|(kind, candidate)| CandidateSeen {
                kind: kind.clone(),
                stable: candidate.trial.versions.stable.clone(),
                candidate: candidate.trial.versions.candidate.clone(),
            });
        seen.take(CANDIDATES_MAX).collect()
    }
}
