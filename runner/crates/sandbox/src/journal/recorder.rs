//! Records the inputs of a run, or replays them from a journal.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hourhand_core::effects::JOURNAL_BYTES_MAX;
use hourhand_core::hex;
use parking_lot::Mutex;

use super::clocks::RecordedClockReadings;
use super::{
    FORMAT_VERSION, Journal, JournalError, RecordedInputs, RecordedJob, RecordedOutputs, SeededRng,
};
use crate::capabilities::http::log::HttpExchangeJournal;
use crate::capabilities::http::waits::HttpResponseOrderJournal;
use crate::capabilities::sql::log::SqlStatementJournal;
use crate::capabilities::state::RecordedStateEntry;
use crate::{AttemptedWorkflowStep, GuestJob, SandboxAttemptReport, SecretScrubber, sha256_of};

/// Enough to notice a change, and too few to confirm a guess of the value.
const VARIABLE_HASH_DIGITS: usize = 4;

/// What a recorder keeps of a run, beside its seed and the readings of its clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordingScope {
    /// All that a journal needs.
    Everything,
    /// What a repeat after a conflict needs: the requests other than GET and HEAD, with their responses.
    SentRequests,
}

/// The recorder or replayer of one run's inputs.
#[derive(Debug)]
pub struct JournalRecorder {
    module: String,
    job: RecordedJob,
    seed: [u8; 32],
    pub(super) wall: Mutex<RecordedClockReadings>,
    pub(super) monotonic: Mutex<RecordedClockReadings>,
    /// The run's deadline, in milliseconds since 1970; 0 until first requested.
    deadline_ms: AtomicU64,
    pub(crate) http: Mutex<HttpExchangeJournal>,
    pub(crate) waits: Mutex<HttpResponseOrderJournal>,
    pub(crate) state: Mutex<Vec<RecordedStateEntry>>,
    pub(crate) sql: Mutex<SqlStatementJournal>,
    /// The total size of the recorded bodies, state values, statements and rows, in bytes.
    bytes: AtomicUsize,
    /// The inputs that the replay needed but the journal lacked.
    missing_inputs: Mutex<Vec<String>>,
    scope: RecordingScope,
    /// Whether this is a replay.
    is_replay: bool,
    /// In a replay, the scrubber that has redacted the journal. Otherwise that of the attempt, once it has begun.
    scrubber: OnceLock<SecretScrubber>,
    variables: OnceLock<BTreeMap<String, String>>,
}

impl JournalRecorder {
    /// Starts recording a run of this module; `None` if the system provides no random seed.
    pub fn record(module: &str, job: &GuestJob) -> Option<Arc<Self>> {
        Self::record_only(RecordingScope::Everything, module, job)
    }

    /// Like [`Self::record`], for a part of the run.
    pub fn record_only(scope: RecordingScope, module: &str, job: &GuestJob) -> Option<Arc<Self>> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).ok()?;
        Some(Arc::new(Self::with_scope(scope, module, job, seed)))
    }

    /// Starts recording a run that repeats this one after a conflict. It has the same seed and readings of the clocks, and
    /// gets this run's responses to requests other than GET and HEAD, in the same order. All else is live.
    pub fn repeat(&self, scope: RecordingScope, module: &str, job: &GuestJob) -> Arc<Self> {
        Arc::new(Self {
            wall: Mutex::new(self.wall.lock().repeat()),
            monotonic: Mutex::new(self.monotonic.lock().repeat()),
            deadline_ms: AtomicU64::new(self.deadline_ms.load(Relaxed)),
            http: Mutex::new(self.http.lock().repeat()),
            waits: Mutex::new(self.waits.lock().repeat()),
            ..Self::with_scope(scope, module, job, self.seed)
        })
    }

    /// Keeps a short hash of each of the handler's variables. A value may be a password, so it stays out of the journal.
    pub(crate) fn record_variables(&self, variables: &[(String, String)]) {
        let to_hash = |(name, value): &(String, String)| {
            let hash = sha256_of(value.as_bytes());
            (name.clone(), hash[..VARIABLE_HASH_DIGITS].to_owned())
        };

        if self.scope == RecordingScope::Everything {
            self.variables
                .get_or_init(|| variables.iter().map(to_hash).collect());
        }
    }

    /// Whether nothing was dropped for lack of room, which [`Self::repeat`] needs.
    pub fn can_repeat(&self) -> bool {
        self.bytes.load(Relaxed) < JOURNAL_BYTES_MAX
    }

    fn with_scope(scope: RecordingScope, module: &str, job: &GuestJob, seed: [u8; 32]) -> Self {
        let job = match scope {
            RecordingScope::Everything => RecordedJob::from_job(job),
            RecordingScope::SentRequests => RecordedJob::default(),
        };
        Self {
            scope,
            ..Self::new(module.to_owned(), job, seed)
        }
    }

    pub(crate) fn records_everything(&self) -> bool {
        self.scope == RecordingScope::Everything
    }

    /// Prepares a replay of `journal`. `scrubber` has the rules by which its requests were redacted.
    pub fn replay(journal: &Journal, scrubber: SecretScrubber) -> Arc<Self> {
        let RecordedInputs {
            seed,
            deadline_ms,
            wall,
            monotonic,
            answers,
            waits,
            state,
            sql,
            ..
        } = journal.inputs.clone();

        Arc::new(Self {
            wall: Mutex::new(RecordedClockReadings::replay(wall)),
            monotonic: Mutex::new(RecordedClockReadings::replay(monotonic)),
            deadline_ms: AtomicU64::new(deadline_ms),
            http: Mutex::new(HttpExchangeJournal::replay(
                &journal.outputs.requests,
                answers,
            )),
            waits: Mutex::new(HttpResponseOrderJournal::replay(waits)),
            state: Mutex::new(state),
            sql: Mutex::new(SqlStatementJournal::replay(
                &journal.outputs.statements,
                sql,
            )),
            is_replay: true,
            scrubber: scrubber.into(),
            ..Self::new(
                journal.module.clone(),
                journal.job.clone(),
                const_hex::decode_to_array(&seed).unwrap_or_default(),
            )
        })
    }

    fn new(module: String, job: RecordedJob, seed: [u8; 32]) -> Self {
        Self {
            module,
            job,
            seed,
            wall: Mutex::new(RecordedClockReadings::new()),
            monotonic: Mutex::new(RecordedClockReadings::new()),
            deadline_ms: AtomicU64::new(0),
            http: Mutex::default(),
            waits: Mutex::default(),
            state: Mutex::default(),
            sql: Mutex::default(),
            bytes: AtomicUsize::new(0),
            missing_inputs: Mutex::default(),
            scope: RecordingScope::Everything,
            is_replay: false,
            scrubber: OnceLock::new(),
            variables: OnceLock::new(),
        }
    }

    /// Whether this is a replay. A replay has no side effects.
    pub(crate) fn is_replay(&self) -> bool {
        self.is_replay
    }

    /// Lets the scrubber of the attempt learn from the bodies, rows and state that are recorded. A replay keeps its own.
    pub(crate) fn share_scrubber(&self, scrubber: &SecretScrubber) {
        self.scrubber.get_or_init(|| scrubber.clone());
    }

    pub(crate) fn scrubber(&self) -> &SecretScrubber {
        self.scrubber.get_or_init(SecretScrubber::default)
    }

    /// A seeded random generator. Each `name` gives an independent stream.
    pub(crate) fn rng(&self, name: &'static str) -> SeededRng {
        SeededRng::new(self.seed, name)
    }

    /// The run's deadline: the recorded one if there is one, otherwise `real`, which is then recorded.
    pub(crate) fn deadline_ms(&self, real: u64) -> u64 {
        match self.deadline_ms.compare_exchange(0, real, Relaxed, Relaxed) {
            Ok(_) => real,
            Err(recorded) => recorded,
        }
    }

    /// The inputs that the replay needed but the journal lacked.
    pub fn missing_inputs(&self) -> Vec<String> {
        self.missing_inputs
            .lock()
            .iter()
            .map(|input| self.scrubber().redacted(input))
            .collect()
    }

    /// The journal of the run that has ended.
    ///
    /// # Errors
    /// A message that explains why there is no journal.
    pub fn journal(
        &self,
        report: &SandboxAttemptReport,
        duration: Duration,
    ) -> Result<Journal, JournalError> {
        let step_parts = self.job.steps.iter().flat_map(|step| &step.parts);
        let value_bytes: usize = step_parts.map(|(_, value)| value.size()).sum();
        let step_bytes = value_bytes + size_of_val(&*self.job.steps);
        let bytes = self.bytes.load(Relaxed) + self.job.payload.bytes().len() + step_bytes;
        if bytes > JOURNAL_BYTES_MAX {
            return Err(JournalError::TooLarge { bytes });
        }

        let wall = self.wall.lock();
        let monotonic = self.monotonic.lock();
        let mut left_out = Vec::new();
        if wall.is_full() || monotonic.is_full() {
            left_out.push("readings of the clock after the first ones".to_owned());
        }

        let (requests, answers) = self.http.lock().with_bodies();
        let sql = self.sql.lock();
        let inputs = RecordedInputs {
            seed: hex::encode(self.seed),
            deadline_ms: self.deadline_ms.load(Relaxed),
            wall: wall.deltas_ns.clone(),
            monotonic: monotonic.deltas_ns.clone(),
            answers,
            waits: self.waits.lock().ended.clone(),
            state: self.state.lock().clone(),
            sql: sql.answers.clone(),
            ..RecordedInputs::default()
        };

        let mut outputs = RecordedOutputs::new(
            &report.outcome,
            report.effects.as_deref(),
            requests,
            sql.statements.clone(),
        );
        let has_earlier_steps = self.job.run_key.is_some() && !self.job.steps.is_empty();
        if let Some(new) = &report.step {
            outputs.step = Some(describe_step(new));
        } else if has_earlier_steps && outputs.end == "completed" {
            outputs.step = Some("the end of the run".to_owned());
        }

        Ok(Journal {
            size: bytes + outputs.size(),
            format: FORMAT_VERSION,
            module: self.module.clone(),
            job: self.job.clone(),
            inputs,
            outputs,
            duration_us: duration.as_micros() as u64,
            memory_bytes: report.memory_bytes_peak,
            left_out,
            variables: self.variables.get().cloned(),
        })
    }

    /// Notes an input that the replay needs and the journal lacks.
    pub fn note_missing(&self, input: String) {
        self.missing_inputs.lock().push(input);
    }

    /// Counts recorded bytes. Returns whether the journal still has room for them.
    pub(crate) fn count_bytes(&self, bytes: usize) -> bool {
        self.bytes.fetch_add(bytes, Relaxed) + bytes <= JOURNAL_BYTES_MAX
    }
}

/// A step and its settings, as two runs are compared by them.
fn describe_step(new: &AttemptedWorkflowStep) -> String {
    let step = &new.step;
    if new.catches_failure {
        return format!("{step} with catch");
    }

    match step.wait_ms {
        Some(ms) => format!("{step} of {ms} ms"),
        None => step.to_string(),
    }
}
