//! The fast path for plain completions: the Rust side of lua/work/complete.lua and
//! lua/work/trim.lua. Other outcomes go to lua/work/settle.lua.

use std::collections::HashSet;

use hourhand_core::job::JobMarks;
use hourhand_store::history::event_text;
use hourhand_store::{SettleReply, Settlement, StoreError};
use redis::Value;

use super::settle::{answer_letters, push_retention_policy};
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::arguments::ScriptArguments;
use crate::format::lanes::twin_lane;
use crate::format::record::{
    LeaseFields, PAST_OVERHEAD_BYTES, is_record_id_text, parse_lease_fields,
};
use crate::format::reply::{into_text, unexpected_data};

// The numbers of arguments of lua/work/complete.lua.
const ARGUMENTS_PER_CALL: usize = 2;
const ARGUMENTS_PER_GROUP: usize = 6;
/// The record id, and the six arguments in the job's class.
const ARGUMENTS_PER_JOB: usize = 7;
/// The script takes a policy without its last argument, the bytes of remembered ids.
const POLICY_ARGUMENTS: usize = 4;

impl RedisStore {
    /// Settles outcomes without effects: plain completions with the fast script, the others with
    /// lua/work/settle.lua.
    pub(crate) async fn settle_without_effects(
        &self,
        settlements: &[Settlement],
    ) -> Result<Vec<SettleReply>, StoreError> {
        let mut answers = vec![None; settlements.len()];
        let groups = group_fast_completions(settlements);
        let fast_indexes: Vec<usize> = groups
            .iter()
            .flat_map(|group| group.jobs.iter().map(|(index, _)| *index))
            .collect();

        let needs_both_scripts = fast_indexes.len() < settlements.len();
        if fast_indexes.is_empty() || (needs_both_scripts && !are_distinct_jobs(settlements)) {
            return self.settle_with_general_script(settlements).await;
        }

        // Settle the other outcomes first: if one of them is invalid, nothing is written.
        let mut is_fast = vec![false; settlements.len()];
        for &index in &fast_indexes {
            is_fast[index] = true;
        }
        self.settle_selected(settlements, &mut answers, |index, _| !is_fast[index])
            .await?;

        let completed = self.complete_fast(&groups, fast_indexes.len()).await?;
        for (index, is_completed) in fast_indexes.into_iter().zip(completed) {
            answers[index] = is_completed.then_some(SettleReply::Done);
        }

        // The general script takes the jobs that the fast script left unchanged.
        self.settle_selected(settlements, &mut answers, |_, answer| answer.is_none())
            .await?;
        Ok(answers.into_iter().flatten().collect())
    }

    /// Settles the selected outcomes with lua/work/settle.lua, and fills in their answers.
    async fn settle_selected(
        &self,
        settlements: &[Settlement],
        answers: &mut [Option<SettleReply>],
        is_selected: impl Fn(usize, &Option<SettleReply>) -> bool,
    ) -> Result<(), StoreError> {
        let indexes: Vec<usize> = (0..settlements.len())
            .filter(|index| is_selected(*index, &answers[*index]))
            .collect();
        if indexes.is_empty() {
            return Ok(());
        }

        let selected: Vec<Settlement> = indexes
            .iter()
            .map(|index| settlements[*index].clone())
            .collect();
        for (index, settled) in indexes
            .into_iter()
            .zip(self.settle_with_general_script(&selected).await?)
        {
            answers[index] = Some(settled);
        }
        Ok(())
    }

    /// Runs the fast script. Returns for each job whether it was completed. The other jobs are
    /// unchanged. `groups` must not be empty.
    async fn complete_fast(
        &self,
        groups: &[CompletionGroup<'_>],
        job_count: usize,
    ) -> Result<Vec<bool>, StoreError> {
        let mut keys = self.keys.globals_named(&[
            "running", "recalls", "past", "totals", "holders", "sizes", "logs",
        ]);
        // Without the permission for journals, `logs` stands in for their key.
        let journals = self.keys.permitted_journals();
        keys.push(journals.unwrap_or(self.keys.global("logs")));

        let argument_count =
            ARGUMENTS_PER_CALL + ARGUMENTS_PER_GROUP * groups.len() + ARGUMENTS_PER_JOB * job_count;
        let mut args = ScriptArguments::with_capacity(argument_count);
        args.push(&*groups[0].first.lease.session.0);
        args.push_number(job_count);
        for (_, completion) in groups.iter().flat_map(|group| &group.jobs) {
            args.push(completion.lease.member);
        }

        let mut indexes = Vec::with_capacity(2 * groups.len());
        for group in groups {
            indexes.extend(self.completed_indexes(group));
            group.push_arguments(&mut args);
        }
        keys.extend(indexes.iter().map(String::as_str));

        // Safe to retry: a second run finds no lease, and reports the job as unknown.
        let reply = self
            .connection
            .run_script(
                &self.scripts.complete,
                &keys,
                &args.slices(),
                ResendPolicy::Once,
            )
            .await?;
        if reply == Value::Nil {
            return Ok(vec![false; job_count]);
        }

        let reply = into_text(reply)?;
        let (answers, groups_to_trim) = split_reply(&reply, groups)?;
        if let Err(error) = self.trim_completed(&groups_to_trim).await {
            // The jobs are completed anyway, and the lane's next completion trims again.
            tracing::debug!(%error, "finished jobs over the limit are kept until later");
        }

        let letters = answer_letters(answers.to_owned(), job_count)?;
        Ok(letters.into_iter().map(|letter| letter == 'D').collect())
    }

    /// Removes the oldest completed jobs that exceed the retention limits.
    async fn trim_completed(&self, groups: &[&CompletionGroup<'_>]) -> Result<(), StoreError> {
        if groups.is_empty() {
            return Ok(());
        }

        let mut keys = self.keys.globals().to_vec();
        let mut args = Vec::new();
        for group in groups {
            keys.extend(self.completed_indexes(group));
            let Settlement {
                lane,
                retention,
                id_memory,
                ..
            } = group.first;
            args.extend([&lane.queue, &lane.kind].map(|name| name.as_str().into()));
            push_retention_policy(&mut args, *retention, *id_memory);
        }

        self.connection
            .run_script(&self.scripts.trim, &keys, &args, ResendPolicy::Once)
            .await
            .map(drop)
    }

    /// The indexes of completed jobs of a group's lane, and of its twin.
    fn completed_indexes(&self, group: &CompletionGroup<'_>) -> [String; 2] {
        [&group.first.lane, &twin_lane(&group.first.lane)]
            .map(|lane| self.keys.completed_index(lane))
    }
}

/// Splits the reply of lua/work/complete.lua into the jobs' letters and the groups to trim.
fn split_reply<'a, G>(
    reply: &'a str,
    groups: &'a [G],
) -> Result<(&'a str, Vec<&'a G>), StoreError> {
    let mut parts = reply.split('+');
    let letters = parts.next().unwrap_or_default();

    let mut groups_to_trim = Vec::new();
    for part in parts {
        let number = part.parse::<usize>().ok();
        let group = number.and_then(|number| groups.get(number.checked_sub(1)?));
        groups_to_trim.push(group.ok_or_else(|| unexpected_data("the number of a lane to trim"))?);
    }
    Ok((letters, groups_to_trim))
}

/// Groups the completions that can take the fast path. Each keeps its index in `settlements`.
fn group_fast_completions(settlements: &[Settlement]) -> Vec<CompletionGroup<'_>> {
    let mut groups: Vec<CompletionGroup<'_>> = Vec::new();

    for (index, settlement) in settlements.iter().enumerate() {
        // The script takes one session, because a runner has only one.
        if settlement.lease.session != settlements[0].lease.session {
            continue;
        }
        let Some(completion) = FastPathCompletion::from_settlement(settlement) else {
            continue;
        };
        match groups.iter_mut().find(|group| group.accepts(settlement)) {
            Some(group) => group.jobs.push((index, completion)),
            None => groups.push(CompletionGroup {
                first: settlement,
                jobs: vec![(index, completion)],
            }),
        }
    }
    groups
}

/// Whether no job is settled twice in this call. Settlements of one job must be written in order.
fn are_distinct_jobs(settlements: &[Settlement]) -> bool {
    let mut seen = HashSet::with_capacity(settlements.len());
    settlements
        .iter()
        .all(|settlement| seen.insert(settlement.lease.record))
}

/// Settlements with the same lane and retention policy: a "class" in lua/work/complete.lua. These shared arguments are sent once.
struct CompletionGroup<'a> {
    first: &'a Settlement,
    jobs: Vec<(usize, FastPathCompletion<'a>)>,
}

impl CompletionGroup<'_> {
    fn accepts(&self, other: &Settlement) -> bool {
        let Settlement {
            lane,
            retention,
            id_memory,
            ..
        } = self.first;
        *lane == other.lane && *retention == other.retention && *id_memory == other.id_memory
    }

    fn push_arguments(&self, args: &mut ScriptArguments) {
        args.push(self.first.lane.queue.as_str());

        let mut policy = Vec::new();
        push_retention_policy(&mut policy, self.first.retention, self.first.id_memory);
        for argument in &policy[..POLICY_ARGUMENTS] {
            args.push(argument);
        }

        args.push_number(self.jobs.len());
        for (_, completion) in &self.jobs {
            completion.push_arguments(args);
        }
    }
}

/// A completion that can take the fast path, which is for jobs without a history. A job with a
/// place in a gate has no receipt, and so never takes it.
struct FastPathCompletion<'a> {
    settlement: &'a Settlement,
    result: &'a [u8],
    lease: LeaseFields<'a>,
}

impl<'a> FastPathCompletion<'a> {
    /// `None` if the settlement needs the general script.
    fn from_settlement(settlement: &'a Settlement) -> Option<Self> {
        if !settlement.outcome.is_completion() {
            return None;
        }
        // Without a run the event has no timestamp, which lua/work/settle.lua has to add.
        settlement.run.as_ref()?;

        let receipt = std::str::from_utf8(&settlement.receipt).ok()?;
        let lease = parse_lease_fields(receipt)?;
        let is_own_receipt = is_record_id_text(lease.member, settlement.lease.record)
            && lease.token == settlement.lease.token
            && lease.session == &*settlement.lease.session.0
            && lease.queue == settlement.lane.queue.as_str()
            && lease.kind == settlement.lane.kind.as_str();
        if !is_own_receipt || settlement.commits().is_some() || settlement.retention.keeps_nothing()
        {
            return None;
        }

        Some(Self {
            settlement,
            result: settlement.outcome.result().unwrap_or_default(),
            lease,
        })
    }

    /// The arguments for lua/work/complete.lua, without the record id.
    fn push_arguments(&self, args: &mut ScriptArguments) {
        let Self {
            settlement,
            result,
            lease,
        } = self;
        let LeaseFields {
            session,
            token,
            attempt,
            max_attempts,
            crashes,
            due_ms,
            order,
            record_bytes,
            ..
        } = lease;

        let event = event_text(settlement, &settlement.outcome);
        // Split off the event's letter, `R`: the attempt number is inserted after it.
        let (letter, rest) = event.split_at(1);
        let event_bytes = event.len() + decimal_digits(*attempt) + 1;
        // The event is stored as a netstring: length, colon, event, comma.
        let netstring_bytes = decimal_digits(event_bytes as u32) + event_bytes + 2;
        let bytes = record_bytes + netstring_bytes + result.len() + PAST_OVERHEAD_BYTES;

        args.push(&settlement.receipt);

        // The job's `past` entry in three pieces: see lua/README.md.
        args.push_fmt(format_args!(
            "c {attempt} {max_attempts} {crashes} {due_ms} {order:014} "
        ));
        args.push_number(bytes);
        let mut marks = JobMarks::default();
        marks.apply(&settlement.mark_changes(&settlement.outcome));
        args.append_fmt(format_args!(
            "{session} {token} 1 {marks}\n{}:",
            result.len()
        ));
        args.append(result);
        args.push_fmt(format_args!(
            ",{event_bytes}:{letter}{attempt}\u{1f}{rest},"
        ));

        match lease.id {
            "" => args.push(""),
            _ => args.push_number(due_ms),
        }
        args.push(lease.id);
    }
}

fn decimal_digits(number: u32) -> usize {
    number.checked_ilog10().unwrap_or(0) as usize + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_names_the_groups_to_trim() {
        let groups = ['a', 'b', 'c'];
        let cases = [
            ("D?D", Some(("D?D", vec![]))),
            ("D?D+3+1", Some(("D?D", vec![&'c', &'a']))),
            ("D?D+0", None),
            ("D?D+4", None),
            ("D?D+", None),
        ];

        for (reply, expected) in cases {
            assert_eq!(split_reply(reply, &groups).ok(), expected, "{reply}");
        }
    }
}
