//! Operator actions on jobs: cancel, reschedule, requeue, delete, edit, release.
//!
//! A script must be given every key that it touches, and a job's keys depend on its lane. So each
//! action first looks the jobs up, and then passes their record ids to the script. Record ids are
//! never reused, so a job that is deleted in between is simply not found. A cancel passes names instead,
//! because it is meant for whichever job has the id by then.

use async_trait::async_trait;
use hourhand_core::job::{DueTime, Priority};
use hourhand_store::checks::named_record;
use hourhand_store::operate::change::message_of;
use hourhand_store::{ChangeJobs, JobAmendment, JobChange, JobChangeOutcome, JobRef, StoreError};
use redis::Value;

use super::view::{JobRecordIdAndLane, READ_BYTES_MAX};
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::record::record_id_text;
use crate::format::reply::{ArrayReplyReader, unexpected_data};
use crate::format::scripts::LuaScript;
use crate::work::settle::push_retention_policy;

/// Jobs that one script changes.
const JOBS_PER_SCRIPT: usize = 250;
/// Most lookups of one job. The lookup is repeated if a newer job may have replaced the job
/// meanwhile.
const LOOKUPS_MAX: usize = 3;
/// A later due time or longer delay is cut to this.
const DUE_MS_MAX: u64 = u32::MAX as u64 * 10_000;

#[async_trait]
impl ChangeJobs for RedisStore {
    async fn change(
        &self,
        jobs: &[JobRef],
        change: JobChange,
        by: &str,
    ) -> Result<Vec<JobChangeOutcome>, StoreError> {
        let message = message_of(by)?.into_bytes();
        let scripts = &self.scripts;

        let (script, options) = match change {
            JobChange::Cancel(retention) => {
                let mut options = vec![message];
                push_retention_policy(&mut options, retention, self.id_retention.untrimmed());
                (&scripts.cancel, options)
            }
            JobChange::Reschedule(due) => (
                &scripts.reschedule,
                vec![message, clamped_due_text(due).into()],
            ),
            JobChange::Requeue => (&scripts.requeue, vec![message, Vec::new()]),
            JobChange::RequeueUnlessCompleted => {
                (&scripts.requeue, vec![message, "not_completed".into()])
            }
            JobChange::RequeueDead(until_ms) => {
                (&scripts.requeue, vec![message, until_ms.to_string().into()])
            }
            JobChange::Delete => (&scripts.delete, vec![Vec::new()]),
            JobChange::DeleteDead(until_ms) => (&scripts.delete, vec![until_ms.to_string().into()]),
        };

        self.locate_and_change(script, &options, jobs).await
    }

    async fn amend(
        &self,
        job: &JobRef,
        amendment: &JobAmendment,
        by: &str,
    ) -> Result<JobChangeOutcome, StoreError> {
        amendment.check()?;

        let requeue = if amendment.requeue { "requeue" } else { "" };
        let payload = match &amendment.payload {
            Some(payload) => [b"=", &payload[..]].concat(),
            None => Vec::new(),
        };
        let priority = amendment.priority.map_or("", Priority::as_str);
        let meta = serde_json::json!(amendment.meta).to_string();
        let options = [
            message_of(by)?.into(),
            requeue.into(),
            payload,
            meta.into(),
            priority.into(),
        ];

        let jobs = std::slice::from_ref(job);
        let outcomes = self
            .locate_and_change(&self.scripts.edit, &options, jobs)
            .await?;
        Ok(outcomes[0])
    }

    async fn release(&self, job: &JobRef) -> Result<JobChangeOutcome, StoreError> {
        let jobs = std::slice::from_ref(job);
        let outcomes = self
            .locate_and_change(&self.scripts.release, &[], jobs)
            .await?;
        Ok(outcomes[0])
    }
}

/// A due time for a script: `+ms` from now, or `@ms` since 1970.
fn clamped_due_text(due: DueTime) -> String {
    match due {
        DueTime::In(ms) => format!("+{}", ms.min(DUE_MS_MAX)),
        DueTime::At(ms) => format!("@{}", ms.min(DUE_MS_MAX)),
    }
}

impl RedisStore {
    /// Runs a script that takes the lane and record id of each job, and returns each job's outcome.
    async fn locate_and_change(
        &self,
        script: &LuaScript,
        options: &[Vec<u8>],
        jobs: &[JobRef],
    ) -> Result<Vec<JobChangeOutcome>, StoreError> {
        let mut outcomes = vec![JobChangeOutcome::NotFound; jobs.len()];
        let mut pending: Vec<usize> = (0..jobs.len()).collect();

        for _ in 0..LOOKUPS_MAX {
            let refs: Vec<JobRef> = pending.iter().map(|index| jobs[*index].clone()).collect();
            let locations = self.locate(&refs).await?;
            let mut located = Vec::new();
            for (&index, location) in pending.iter().zip(locations) {
                if let Some(location) = location {
                    located.push((index, location));
                }
            }

            pending.clear();
            let answers = self.change_located(script, options, jobs, &located).await?;
            for ((index, _), outcome) in located.iter().zip(answers) {
                outcomes[*index] = outcome;
                // The job existed a moment ago. A newer job may have its id now, or it is in another lane.
                if outcome == JobChangeOutcome::NotFound {
                    pending.push(*index);
                }
            }
            if pending.is_empty() {
                break;
            }
        }
        Ok(outcomes)
    }

    async fn change_located(
        &self,
        script: &LuaScript,
        options: &[Vec<u8>],
        jobs: &[JobRef],
        located: &[(usize, JobRecordIdAndLane)],
    ) -> Result<Vec<JobChangeOutcome>, StoreError> {
        let is_cancel = script.name == "cancel";
        let mut outcomes = Vec::with_capacity(located.len());
        while outcomes.len() < located.len() {
            let remaining = &located[outcomes.len()..];
            let step = &remaining[..remaining.len().min(JOBS_PER_SCRIPT)];
            let lanes = NumberedLanes::new(step.iter().map(|(_, location)| location.lane.clone()));
            // Only a cancel ends jobs, and it changes no finished one.
            let lanes = if is_cancel { lanes.with_twins() } else { lanes };

            let mut args: Vec<Vec<u8>> = vec![READ_BYTES_MAX.to_string().into()];
            push_lanes(&mut args, &lanes);
            args.extend_from_slice(options);
            for (index, location) in step {
                args.push(lanes.number(&location.lane).to_string().into());
                if is_cancel {
                    let name = &jobs[*index].id;
                    let record = named_record(name).map(record_id_text);
                    args.extend([name.as_str().into(), record.unwrap_or_default().into()]);
                } else {
                    args.push(record_id_text(location.record).into());
                }
            }

            // A retry would report on jobs that the first call already changed, so a lost reply is
            // an error.
            let reply = self
                .connection
                .run_script(script, &self.lane_keys(&lanes), &args, ResendPolicy::Never)
                .await?;

            let count_before = outcomes.len();
            read_outcomes(reply, &mut outcomes)?;
            if outcomes.len() == count_before || outcomes.len() > located.len() {
                return Err(unexpected_data("verdicts for other jobs"));
            }
        }
        Ok(outcomes)
    }
}

fn read_outcomes(reply: Value, outcomes: &mut Vec<JobChangeOutcome>) -> Result<(), StoreError> {
    let mut items = ArrayReplyReader::new(reply)?;
    while !items.is_empty() {
        let outcome = match items.next_text()?.as_str() {
            "done" => JobChangeOutcome::Done,
            "asked" => JobChangeOutcome::Asked,
            "notfound" => JobChangeOutcome::NotFound,
            state => match state.parse() {
                Ok(state) => JobChangeOutcome::Conflict(state),
                Err(_) => return Err(unexpected_data("an unknown verdict")),
            },
        };
        outcomes.push(outcome);
    }
    Ok(())
}
