//! Operator actions on jobs: cancel, reschedule, requeue, delete, edit, release.
//!
//! A script must be given every key that it touches, and a job's keys depend on its lane. So each
//! action first looks the jobs up, and then passes their record ids to the script. Record ids are
//! never reused, so a job that is deleted in between is simply not found.

use async_trait::async_trait;
use hourhand_core::job::Due;
use hourhand_store::operate::change::message_of;
use hourhand_store::{Amendment, Change, ChangeJobs, JobRef, StoreError, Verdict};
use redis::Value;

use super::view::{Place, READ_BYTES_MAX};
use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::record::rid_text;
use crate::format::reply::{Items, unexpected};
use crate::format::scripts::Script;
use crate::work::settle::push_policy;

/// Jobs that one script changes.
const STEP: usize = 250;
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
        change: Change,
        by: &str,
    ) -> Result<Vec<Verdict>, StoreError> {
        let message = message_of(by)?.into_bytes();
        let scripts = &self.scripts;

        let (script, options) = match change {
            Change::Cancel(retention) => {
                let mut options = vec![message];
                push_policy(&mut options, retention, self.id_memory.untrimmed());
                (&scripts.cancel, options)
            }
            Change::Reschedule(due) => (&scripts.reschedule, vec![message, due_text(due).into()]),
            Change::Requeue => (&scripts.requeue, vec![message, Vec::new()]),
            Change::RequeueDead(until_ms) => {
                (&scripts.requeue, vec![message, until_ms.to_string().into()])
            }
            Change::Delete => (&scripts.delete, vec![Vec::new()]),
            Change::DeleteDead(until_ms) => (&scripts.delete, vec![until_ms.to_string().into()]),
        };

        self.act(script, &options, jobs).await
    }

    async fn amend(&self, job: &JobRef, edit: &Amendment, by: &str) -> Result<Verdict, StoreError> {
        edit.check()?;

        let requeue = if edit.requeue { "requeue" } else { "" };
        let payload = match &edit.payload {
            Some(payload) => [b"=", &payload[..]].concat(),
            None => Vec::new(),
        };
        let meta = serde_json::json!(edit.meta).to_string();
        let options = [message_of(by)?.into(), requeue.into(), payload, meta.into()];

        let jobs = std::slice::from_ref(job);
        let verdicts = self.act(&self.scripts.edit, &options, jobs).await?;
        Ok(verdicts[0])
    }

    async fn release(&self, job: &JobRef) -> Result<Verdict, StoreError> {
        let jobs = std::slice::from_ref(job);
        let verdicts = self.act(&self.scripts.release, &[], jobs).await?;
        Ok(verdicts[0])
    }
}

/// A due time for a script: `+ms` from now, or `@ms` since 1970.
fn due_text(due: Due) -> String {
    match due {
        Due::In(ms) => format!("+{}", ms.min(DUE_MS_MAX)),
        Due::At(ms) => format!("@{}", ms.min(DUE_MS_MAX)),
    }
}

impl RedisStore {
    /// Runs a script that takes the lane and record id of each job, and returns a verdict for each.
    async fn act(
        &self,
        script: &Script,
        options: &[Vec<u8>],
        jobs: &[JobRef],
    ) -> Result<Vec<Verdict>, StoreError> {
        let mut verdicts = vec![Verdict::NotFound; jobs.len()];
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
            let answers = self.act_on(script, options, &located).await?;
            for ((index, _), verdict) in located.iter().zip(answers) {
                verdicts[*index] = verdict;
                // The job existed a moment ago. A newer job may have its id now.
                if verdict == Verdict::NotFound {
                    pending.push(*index);
                }
            }
            if pending.is_empty() {
                break;
            }
        }
        Ok(verdicts)
    }

    async fn act_on(
        &self,
        script: &Script,
        options: &[Vec<u8>],
        located: &[(usize, Place)],
    ) -> Result<Vec<Verdict>, StoreError> {
        if located
            .iter()
            .any(|(_, location)| location.lane.is_for_keys())
        {
            self.need_gates().await?;
        }

        let mut verdicts = Vec::with_capacity(located.len());
        while verdicts.len() < located.len() {
            let remaining = &located[verdicts.len()..];
            let step = &remaining[..remaining.len().min(STEP)];
            let lanes = Lanes::of(step.iter().map(|(_, location)| location.lane.clone()));
            // Only a cancel ends jobs, and it changes no finished one.
            let lanes = if script.name == "cancel" {
                lanes.with_twins()
            } else {
                lanes.with_namesakes()
            };

            let mut args: Vec<Vec<u8>> = vec![READ_BYTES_MAX.to_string().into()];
            push_lanes(&mut args, &lanes);
            args.extend_from_slice(options);
            for (_, location) in step {
                args.push(lanes.number(&location.lane).to_string().into());
                args.push(rid_text(location.record).into());
            }

            // A retry would report on jobs that the first call already changed, so a lost reply is
            // an error.
            let reply = self
                .connection
                .script(script, &self.lane_keys(&lanes), &args, Repeat::Never)
                .await?;

            let count_before = verdicts.len();
            read_verdicts(reply, &mut verdicts)?;
            if verdicts.len() == count_before || verdicts.len() > located.len() {
                return Err(unexpected("verdicts for other jobs"));
            }
        }
        Ok(verdicts)
    }
}

fn read_verdicts(reply: Value, verdicts: &mut Vec<Verdict>) -> Result<(), StoreError> {
    let mut items = Items::of(reply)?;
    while !items.is_empty() {
        let verdict = match items.text()?.as_str() {
            "done" => Verdict::Done,
            "asked" => Verdict::Asked,
            "notfound" => Verdict::NotFound,
            state => match state.parse() {
                Ok(state) => Verdict::Conflict(state),
                Err(_) => return Err(unexpected("an unknown verdict")),
            },
        };
        verdicts.push(verdict);
    }
    Ok(())
}
