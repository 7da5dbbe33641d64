//! Schedules: jobs that recur at set times. Each such time is a *slot*.
//!
//! Each slot of a schedule has one job, whose id is `name@slot`. It is enqueued ahead of time, so that it starts as punctually
//! as any other. [`ScheduleRecord`] is what a store keeps of a schedule, and [`slots`] decides which slots get a job. A store changes
//! both in one step, so a slot fires once however many runners there are. Pure, no IO.

use bytes::Bytes;
use hourhand_core::aliases::KindAliases;
use hourhand_core::job::facts::{
    META_OVERLAP, META_SCHEDULE, META_SCHEDULED_FOR, ReservedMetadata,
};
use hourhand_core::job::{DELAY_MS_MAX, DueTime, NewJob, TokenBatchNameSuffix};
use hourhand_core::names::{JobId, Name};
use hourhand_core::spelled;
use hourhand_core::words;
use hourhand_util::units;
use serde::{Deserialize, Serialize};

mod follow;
mod input;
mod overlap;
mod record;
mod removal;
mod settings;
mod slots;
mod spent;
mod times;

pub use follow::{RescheduledSlots, ScheduleSlotJobState};
pub use input::{ScheduleFieldError, UnparsedSchedule};
pub use overlap::OverlapLockHolder;
pub use record::{
    CLOCK_TOLERANCE_MS, LastScheduledRun, ScheduleDeclarationRank, ScheduleDeclaringRunner,
    ScheduleFileDeclaration, ScheduleOrigin, ScheduleRecord,
};
pub use settings::ScheduledJobSettings;
pub use slots::unattended_period;
pub use spent::SpentSchedulePeriods;
pub use times::{ScheduleTimes, zone_data_version};

/// The file in a directory of handlers that has schedules.
pub const SCHEDULES_FILE: &str = "schedules.toml";
/// Largest payload of a schedule, in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 64 << 10;
/// Longest jitter, in milliseconds: a day.
pub const JITTER_MS_MAX: u64 = 86_400_000;

/// Why a schedule has no times.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleTimesError {
    #[error("{0}")]
    Unreadable(String),
    #[error(
        "expected a time in the future, and at most 100 years ahead: this schedule would never fire"
    )]
    NeverFires,
}

hourhand_core::error_into_string!(ScheduleTimesError);

/// The definition of a schedule, as users give it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// When it fires: see [`ScheduleTimes`].
    pub cron: String,
    /// The time zone of the expression.
    pub tz: String,
    /// The kind of its jobs.
    pub kind: Name,
    /// Their queue.
    pub queue: Name,
    /// Their payload, as it is passed to the handler.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub payload: String,
    /// The policy for slots that passed while no runner was alive.
    #[serde(default)]
    pub missed: MissedSlotPolicy,
    /// The policy for a slot that is due while the job of an earlier one has not ended.
    #[serde(default)]
    pub overlap: OverlapPolicy,
    /// Each job is delayed by a pseudo-random time of up to this many milliseconds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub jitter_ms: u64,
    /// There is no slot after this time, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// The scope of the bound token that has defined it. Its jobs use that token's batches, and an operator can take its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<TokenBatchNameSuffix>,
    /// The other settings of its jobs.
    #[serde(default, skip_serializing_if = "ScheduledJobSettings::is_default")]
    pub job: ScheduledJobSettings,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

spelled! {
    /// The policy for slots that passed while no runner was alive.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub enum MissedSlotPolicy: Serialize, Deserialize {
        /// They are left out.
        Skip = "skip",
        /// The last of them runs.
        #[default]
        Once = "once",
        /// The last [`ALL_MAX`](Self::ALL_MAX) of them run.
        All = "all",
    }
}

impl MissedSlotPolicy {
    /// The maximum number of missed slots that `all` catches up on.
    pub const ALL_MAX: usize = 100;

    fn catch_up_max(self) -> usize {
        match self {
            Self::Skip => 0,
            Self::Once => 1,
            Self::All => Self::ALL_MAX,
        }
    }
}

spelled! {
    /// The policy for a slot that is due while the job of an earlier one has not ended.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub enum OverlapPolicy: Serialize, Deserialize {
        /// Both run.
        #[default]
        Allow = "allow",
        /// The slot is left out.
        Skip = "skip",
    }
}

impl Schedule {
    /// Parses the schedule's expression and time zone.
    ///
    /// # Errors
    /// When a newer version of Hourhand has written an expression that this one does not know.
    pub fn times(&self) -> Result<ScheduleTimes, ScheduleTimesError> {
        ScheduleTimes::parse_stored(&self.cron, &self.tz)
    }

    /// Gives the schedule the kind and the queue under which its jobs are stored.
    pub fn use_stored_names(&mut self, aliases: &KindAliases) {
        aliases.apply(&mut self.kind, &mut self.queue);
    }

    /// Whether `other` may take this schedule's name. A bound token can't keep a name from an
    /// operator.
    pub fn yields_to(&self, other: &Self) -> bool {
        self.scope.is_some() && other.scope.is_none()
    }

    /// The first slot after `after_ms`, at most 100 years ahead.
    pub fn slot_after(&self, times: &ScheduleTimes, after_ms: u64) -> Option<u64> {
        let slot = times.slot_after(after_ms)?;
        let is_in_reach = slot.saturating_sub(after_ms) < DELAY_MS_MAX;
        let is_before_end = self.until_ms.is_none_or(|until_ms| slot <= until_ms);

        (is_in_reach && is_before_end).then_some(slot)
    }

    /// The warning for settings that work against each other.
    pub fn settings_warning(&self) -> Option<&'static str> {
        (self.missed == MissedSlotPolicy::All && self.overlap == OverlapPolicy::Skip).then_some(
            "with overlap = skip, only the last of the missed times runs, despite missed = all. To run all, one after the \
             other, allow overlaps and give the schedule an ordering key",
        )
    }

    /// See [`ScheduleTimes::ambiguous_weekday`].
    pub fn ambiguous_weekday(&self) -> Option<String> {
        self.times().ok()?.ambiguous_weekday()
    }

    /// The warnings about the schedule's times and settings.
    pub fn warnings(&self, now_ms: u64) -> Vec<String> {
        let mut warnings = match self.times() {
            Ok(times) => times.warnings(now_ms, self.until_ms),
            Err(_) => Vec::new(),
        };
        warnings.extend(self.settings_warning().map(str::to_owned));
        warnings
    }

    /// The first slot of a schedule that is added now.
    ///
    /// # Errors
    /// When the schedule would never fire.
    pub fn first_slot_ms(
        &self,
        times: &ScheduleTimes,
        now_ms: u64,
    ) -> Result<u64, ScheduleTimesError> {
        self.slot_after(times, now_ms)
            .ok_or(ScheduleTimesError::NeverFires)
    }

    /// When the job of a slot is due, in milliseconds since 1970. Jitter moves no job beyond `until`.
    pub fn due_ms(&self, name: &Name, slot_ms: u64) -> u64 {
        let jittered_ms = slot_ms + self.slot_jitter_ms(name, slot_ms);
        match self.until_ms {
            Some(until_ms) => jittered_ms.min(until_ms.max(slot_ms)),
            None => jittered_ms,
        }
    }

    fn job_for_slot(&self, name: &Name, times: &ScheduleTimes, slot_ms: u64) -> Option<NewJob> {
        let mut job = self.immediate_job(name, times, slot_ms);
        if self.overlap == OverlapPolicy::Skip {
            job.meta.push((
                META_OVERLAP.to_owned(),
                OverlapPolicy::Skip.as_str().to_owned(),
            ));
        }

        let due = DueTime::At(self.due_ms(name, slot_ms));
        Some(NewJob {
            id: Some(slot_id(name, slot_ms)?),
            due,
            ..job
        })
    }

    /// A job outside the regular slots, due now, whose scheduled time is `at_ms`.
    pub fn immediate_job(&self, name: &Name, times: &ScheduleTimes, at_ms: u64) -> NewJob {
        let mut meta = vec![
            (META_SCHEDULE.to_owned(), name.to_string()),
            (META_SCHEDULED_FOR.to_owned(), times.format_rfc3339(at_ms)),
        ];
        if let Some(scope) = &self.scope {
            scope.put(&mut meta);
        }

        let job = NewJob {
            meta,
            queue: self.queue.clone(),
            payload: Bytes::copy_from_slice(self.payload.as_bytes()),
            source: job_source(name),
            ..NewJob::new(self.kind.clone())
        };
        self.job.apply(job, at_ms)
    }

    /// The jitter of a slot's job, in milliseconds. It is a hash of name and slot, so every runner computes the same value.
    fn slot_jitter_ms(&self, name: &Name, slot_ms: u64) -> u64 {
        use sha2::{Digest, Sha256};

        if self.jitter_ms == 0 {
            return 0;
        }

        let hash = Sha256::digest(format!("{name}@{slot_ms}"));
        let number = hash
            .iter()
            .take(8)
            .fold(0, |number, byte| number << 8 | u64::from(*byte));
        number % (self.jitter_ms + 1)
    }
}

/// Why a missed slot doesn't run.
pub const MISSED_REASON: &str = "no runner was there at its time";

/// The source of a schedule's jobs. No request can choose the source of a job.
pub fn job_source(name: &Name) -> String {
    format!("schedule:{name}")
}

/// The id of a slot's job: `nightly@2026-12-25T01:00:00Z`.
pub fn slot_id(name: &Name, slot_ms: u64) -> Option<JobId> {
    JobId::new(&format!("{name}@{}", format_slot(slot_ms))).ok()
}

/// A slot's time as it appears in ids: in UTC, to the second.
pub fn format_slot(slot_ms: u64) -> String {
    units::rfc3339(slot_ms).replace(".000Z", "Z")
}

/// The slot that a job stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleSlot {
    /// The schedule's name.
    pub schedule: Name,
    /// Its time, in milliseconds since 1970.
    pub slot_ms: u64,
}

impl ScheduleSlot {
    /// The slot of a job with this id and metadata. `None` if the job belongs to no slot.
    pub fn from_job(id: &JobId, meta: &[(String, String)]) -> Option<Self> {
        let reserved = ReservedMetadata::new(meta);
        let schedule = reserved.schedule()?;
        let slot_ms = units::parse_timestamp_ms(reserved.scheduled_for()?).ok()?;

        // A handler may have passed its own metadata on to a job that it enqueued.
        let is_slot_job = slot_id(&schedule, slot_ms)? == *id;
        is_slot_job.then_some(Self { schedule, slot_ms })
    }
}

fn parse_choice<T: Copy>(
    choices: &[T],
    as_str: fn(T) -> &'static str,
    text: &str,
) -> Result<T, String> {
    words::named(choices, as_str, text).ok_or_else(|| {
        let known: Vec<&str> = choices.iter().map(|value| as_str(*value)).collect();
        format!("expected {}, got {text:?}", known.join(", "))
    })
}
