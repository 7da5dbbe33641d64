//! Operator actions on jobs: cancel, reschedule, requeue, delete, edit, release.
//!
//! A script must be given every key that it touches, and a job's keys depend on its lane. So each action first looks the
//! jobs up, and then passes their record ids to the script. Record ids are never reused, so a job that is deleted in
//! between is simply not found.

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
/// Most lookups of one job. The lookup is repeated if a newer job may have replaced the job meanwhile.
const LOOKUPS_MAX: usize = 3;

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
        let payload = edit
            .payload
            .as_ref()
            .map(|payload| [b"=", &payload[..]].concat())
            .unwrap_or_default();
        let meta = serde_json::json!(edit.meta).to_string();
        let options = [message_of(by)?.into(), requeue.into(), payload, meta.into()];
        Ok(self
            .act(&self.scripts.edit, &options, std::slice::from_ref(job))
            .await?[0])
    }

    async fn release(&self, job: &JobRef) -> Result<Verdict, StoreError> {
        Ok(self
            .act(&self.scripts.release, &[], std::slice::from_ref(job))
            .await?[0])
    }
}

/// A due time for a script: `+ms` from now, or `@ms` since 1970.
fn due_text(due: Due) -> String {
    let bounded = |ms: u64| ms.min(u64::from(u32::MAX) * 10_000);
    match due {
        Due::In(ms) => format!("+{}", bounded(ms)),
        Due::At(ms) => format!("@{}", bounded(ms)),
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
        let mut left: Vec<usize> = (0..jobs.len()).collect();
        for _ in 0..LOOKUPS_MAX {
            let refs: Vec<JobRef> = left.iter().map(|i| jobs[*i].clone()).collect();
            let places = self.locate(&refs).await?;
            let found: Vec<(usize, Place)> = left
                .iter()
                .copied()
                .zip(places)
                .filter_map(|(i, place)| place.map(|place| (i, place)))
                .collect();
            left.clear();
            let answers = self.act_on(script, options, &found).await?;
            for ((i, _), verdict) in found.iter().zip(answers) {
                verdicts[*i] = verdict;
                // The job existed a moment ago. A newer job may have its id now.
                if verdict == Verdict::NotFound {
                    left.push(*i);
                }
            }
            if left.is_empty() {
                break;
            }
        }
        Ok(verdicts)
    }

    async fn act_on(
        &self,
        script: &Script,
        options: &[Vec<u8>],
        found: &[(usize, Place)],
    ) -> Result<Vec<Verdict>, StoreError> {
        if found.iter().any(|(_, place)| place.lane.is_for_keys()) {
            self.need_gates().await?;
        }
        let mut verdicts = Vec::with_capacity(found.len());
        while verdicts.len() < found.len() {
            let step = &found[verdicts.len()..(verdicts.len() + STEP).min(found.len())];
            let lanes = Lanes::of(step.iter().map(|(_, place)| place.lane.clone()));
            // Only a cancel ends jobs, and it changes no finished one.
            let lanes = if script.name == "cancel" {
                lanes.with_twins()
            } else {
                lanes.with_namesakes()
            };
            let mut args: Vec<Vec<u8>> = vec![READ_BYTES_MAX.to_string().into()];
            push_lanes(&mut args, &lanes);
            args.extend_from_slice(options);
            for (_, place) in step {
                args.push(lanes.number(&place.lane).to_string().into());
                args.push(rid_text(place.record).into());
            }
            // A retry would report on jobs that the first call already changed, so a lost reply is an error.
            let reply = self
                .connection
                .script(script, &self.lane_keys(&lanes).await, &args, Repeat::Never)
                .await?;
            let before = verdicts.len();
            read_verdicts(reply, &mut verdicts)?;
            if verdicts.len() == before || verdicts.len() > found.len() {
                return Err(unexpected("verdicts for other jobs"));
            }
        }
        Ok(verdicts)
    }
}

fn read_verdicts(reply: Value, verdicts: &mut Vec<Verdict>) -> Result<(), StoreError> {
    let mut items = Items::of(reply)?;
    while !items.is_empty() {
        verdicts.push(match items.text()?.as_str() {
            "done" => Verdict::Done,
            "asked" => Verdict::Asked,
            "notfound" => Verdict::NotFound,
            state => Verdict::Conflict(
                state
                    .parse()
                    .map_err(|_| unexpected("an unknown verdict"))?,
            ),
        });
    }
    Ok(())
}
