//! What this runner's heartbeats report about its handlers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hourhand_admin::fleet::report::{
    Progress, Refused, RejectedSchedule, ReleaseReport, Report, Serving,
};
use hourhand_admin::observe::status::NotReady;
use hourhand_core::names::{NAME_BYTES_MAX, Name};
use hourhand_core::outcome::capped;
use hourhand_handlers::versions::candidate::stable_stem;
use hourhand_handlers::which_serves::Source;
use hourhand_handlers::{HandlerStatus, Snapshot, Status};
use hourhand_store::BrokenModule;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Served;

/// Most files of each list of those that don't load: all runners read the lists once a second.
const FILES_MAX: usize = 10;
/// Longest error of a file in a heartbeat, in bytes.
const ERROR_BYTES_MAX: usize = 200;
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
            .handlers
            .iter()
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
        for (kind, handler) in snapshot
            .handlers
            .iter()
            .filter(|(kind, _)| self.wants(kind))
        {
            let serving = Serving {
                version: handler.version.full_name(),
                source: snapshot.sources[kind],
            };
            report.versions.insert(kind.clone(), serving);
        }
        let trials = snapshot.trials.iter().filter(|(kind, _)| self.wants(kind));
        let trials: BTreeMap<_, _> = trials.map(|(_, trial)| (&trial.module, &**trial)).collect();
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
            .handlers
            .iter()
            .chain(&snapshot.candidates)
            .filter(|(_, it)| it.steps);
        report.steps = Some(
            with_steps
                .map(|(kind, _)| kind.clone())
                .filter(|it| self.wants(it))
                .collect(),
        );
        report.not_granted = self.not_granted(snapshot);
        let mut broken = Vec::new();
        // Beside all stable versions of a release, only candidates and modules outside this runner's `kinds` can be broken.
        let has_stable = state
            .release
            .as_ref()
            .is_some_and(|release| release.has_stable);
        for file in snapshot
            .files
            .iter()
            .filter(|file| !has_stable && file.status == Status::Broken)
        {
            let error = capped(file.error.clone().unwrap_or_default(), ERROR_BYTES_MAX);
            let of_module = snapshot
                .handlers
                .iter()
                .filter(|(_, handler)| handler.name == file.kind);
            let mut kinds: Vec<Name> = of_module.map(|(kind, _)| kind.clone()).collect();
            if kinds.is_empty()
                && !snapshot
                    .handlers
                    .keys()
                    .any(|kind| kind.as_str() == file.kind)
            {
                broken.push(BrokenModule {
                    kind: file.kind.clone(),
                    error,
                });
                continue;
            }
            // A pin keeps the directory's files from serving anyway.
            kinds.retain(|kind| {
                report
                    .versions
                    .get(kind)
                    .is_some_and(|serving| serving.source != Source::Pin)
            });
            if !kinds.is_empty() && !file.has_lost_kind && !is_candidate(file) {
                let file = file
                    .file
                    .file_name()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .into_owned();
                report.refused.push(Refused { file, kinds, error });
            }
        }
        broken.truncate(FILES_MAX);
        report.refused.truncate(FILES_MAX);
        Said {
            of: (snapshot.generation, follows),
            broken,
            report,
        }
    }
}

/// A candidate that doesn't load keeps no version from serving.
fn is_candidate(file: &HandlerStatus) -> bool {
    file.file
        .file_stem()
        .is_some_and(|stem| stable_stem(&stem.to_string_lossy()).is_some())
}
