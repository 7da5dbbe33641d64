//! The fast path for plain completions: the Rust side of lua/work/complete.lua and lua/work/trim.lua. Other outcomes go to lua/work/settle.lua.

use std::collections::HashSet;

use hourhand_core::outcome::Outcome;
use hourhand_store::history::event_text;
use hourhand_store::{Retention, Settled, Settlement, StoreError};
use redis::Value;

use super::settle::{push_policy, read_answers};
use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::arguments::Arguments;
use crate::format::lanes::twin;
use crate::format::record::{LeaseParts, is_rid_of, lease_parts};
use crate::format::reply::text;

/// The fixed overhead in bytes that is counted for a job's `past` entry: PAST_COST in lua/includes/finish.lua.
const PAST_COST: usize = 128;

impl RedisStore {
    /// Settles outcomes without effects: plain completions with the fast script, the others with lua/work/settle.lua.
    pub(crate) async fn settle_plain(
        &self,
        settlements: &[Settlement],
    ) -> Result<Vec<Settled>, StoreError> {
        let mut answers = vec![None; settlements.len()];
        let classes = classes(settlements);
        let usual: Vec<usize> = classes
            .iter()
            .flat_map(|class| class.jobs.iter().map(|(place, _)| *place))
            .collect();
        if usual.is_empty() || (usual.len() < settlements.len() && !all_differ(settlements)) {
            return self.settle_some(settlements).await;
        }
        // Settle the other outcomes first: if one of them is invalid, nothing is written.
        let mut is_usual = vec![false; settlements.len()];
        usual.iter().for_each(|place| is_usual[*place] = true);
        self.settle_those(settlements, &mut answers, |place, _| !is_usual[place])
            .await?;
        let done = self.complete_usual(&classes, usual.len()).await?;
        usual
            .into_iter()
            .zip(done)
            .for_each(|(place, done)| answers[place] = done.then_some(Settled::Done));
        self.settle_those(settlements, &mut answers, |_, answer| answer.is_none())
            .await?;
        Ok(answers.into_iter().flatten().collect())
    }

    async fn settle_those(
        &self,
        settlements: &[Settlement],
        answers: &mut [Option<Settled>],
        wanted: impl Fn(usize, &Option<Settled>) -> bool,
    ) -> Result<(), StoreError> {
        let places: Vec<usize> = (0..settlements.len())
            .filter(|place| wanted(*place, &answers[*place]))
            .collect();
        if places.is_empty() {
            return Ok(());
        }
        let those: Vec<Settlement> = places
            .iter()
            .map(|place| settlements[*place].clone())
            .collect();
        for (place, settled) in places.into_iter().zip(self.settle_some(&those).await?) {
            answers[place] = Some(settled);
        }
        Ok(())
    }

    /// Runs the fast script. Returns for each job whether it was completed. The other jobs are unchanged.
    async fn complete_usual(
        &self,
        classes: &[Class<'_>],
        jobs: usize,
    ) -> Result<Vec<bool>, StoreError> {
        let mut keys = self.keys.some(&[
            "running", "recalls", "past", "totals", "holders", "sizes", "logs",
        ]);
        keys.push(
            self.keys
                .permitted_journals()
                .unwrap_or(self.keys.global("logs"))
                .to_owned(),
        );
        let mut args = Arguments::with_capacity(9 * classes.len() + 7 * jobs);
        for class in classes {
            keys.extend(self.completed(class));
            class.push(&mut args);
        }
        // Safe to retry: a second run finds no lease, and reports the job as unknown.
        let reply = self
            .connection
            .script(&self.scripts.complete, &keys, &args.slices(), Repeat::Once)
            .await?;
        if reply == Value::Nil {
            return Ok(vec![false; jobs]);
        }
        let mut answers = text(reply)?;
        if answers.ends_with('+') {
            answers.pop();
            if let Err(error) = self.trim(classes).await {
                // The jobs are completed anyway, and the next completion trims again.
                tracing::debug!(%error, "finished jobs over the limit are kept until later");
            }
        }
        Ok(read_answers(answers, jobs)?
            .into_iter()
            .map(|answer| answer == 'D')
            .collect())
    }

    /// Removes the oldest completed jobs that exceed the retention limits.
    async fn trim(&self, classes: &[Class<'_>]) -> Result<(), StoreError> {
        let (mut keys, mut args) = (self.keys.globals().to_vec(), Vec::new());
        for (place, class) in classes.iter().enumerate() {
            // If a lane has several policies in one call, the last one applies.
            if classes[place + 1..]
                .iter()
                .any(|later| later.like.lane == class.like.lane)
            {
                continue;
            }
            keys.extend(self.completed(class));
            let Settlement {
                lane,
                retention,
                id_memory,
                ..
            } = class.like;
            args.extend([&lane.queue, &lane.kind].map(|name| name.as_str().into()));
            push_policy(&mut args, *retention, *id_memory);
        }
        self.connection
            .script(&self.scripts.trim, &keys, &args, Repeat::Once)
            .await
            .map(drop)
    }

    /// The indexes of completed jobs of a class's lane, and of its twin.
    fn completed(&self, class: &Class<'_>) -> [String; 2] {
        [&class.like.lane, &twin(&class.like.lane)].map(|lane| {
            let [completed, ..] = self.keys.done(lane);
            completed
        })
    }
}

/// Groups the completions that can take the fast path into classes. Each keeps its index in `settlements`.
fn classes(settlements: &[Settlement]) -> Vec<Class<'_>> {
    let mut classes: Vec<Class<'_>> = Vec::new();
    for (place, settlement) in settlements.iter().enumerate() {
        let Some(usual) = Usual::of(settlement) else {
            continue;
        };
        match classes.iter_mut().find(|class| class.takes(settlement)) {
            Some(class) => class.jobs.push((place, usual)),
            None => classes.push(Class {
                like: settlement,
                jobs: vec![(place, usual)],
            }),
        }
    }
    classes
}

/// Whether no job is settled twice in this call. Settlements of one job must be written in order.
fn all_differ(settlements: &[Settlement]) -> bool {
    let mut seen = HashSet::with_capacity(settlements.len());
    settlements
        .iter()
        .all(|settlement| seen.insert(settlement.lease.record))
}

/// Settlements with the same lane, session and retention policy. These shared arguments are sent once.
struct Class<'a> {
    like: &'a Settlement,
    jobs: Vec<(usize, Usual<'a>)>,
}

impl Class<'_> {
    fn takes(&self, other: &Settlement) -> bool {
        let Settlement {
            lane,
            lease,
            retention,
            id_memory,
            ..
        } = self.like;
        *lane == other.lane
            && lease.session == other.lease.session
            && *retention == other.retention
            && *id_memory == other.id_memory
    }

    fn push(&self, args: &mut Arguments) {
        args.push(self.like.lane.queue.as_str());
        args.push(self.like.lane.kind.as_str());
        args.push(&*self.like.lease.session.0);
        let mut policy = Vec::new();
        push_policy(&mut policy, self.like.retention, self.like.id_memory);
        policy.iter().for_each(|argument| args.push(argument));
        args.push(self.jobs.len().to_string());
        self.jobs.iter().for_each(|(_, usual)| usual.push(args));
    }
}

/// A completion that can take the fast path, which is for jobs without a history. A job with a place in a gate has no
/// receipt, and so never takes it.
struct Usual<'a> {
    settlement: &'a Settlement,
    result: &'a [u8],
    lease: LeaseParts<'a>,
}

impl<'a> Usual<'a> {
    fn of(settlement: &'a Settlement) -> Option<Self> {
        let Outcome::Completed { result } = &settlement.outcome else {
            return None;
        };
        // Without a run the event has no timestamp, which lua/work/settle.lua has to add.
        settlement.run.as_ref()?;
        let lease = lease_parts(std::str::from_utf8(&settlement.receipt).ok()?)?;
        let fits = is_rid_of(lease.member, settlement.lease.record)
            && lease.token == settlement.lease.token
            && lease.session == &*settlement.lease.session.0
            && (lease.queue, lease.kind)
                == (
                    settlement.lane.queue.as_str(),
                    settlement.lane.kind.as_str(),
                )
            && settlement.commits().is_none()
            && keeps(settlement.retention);
        fits.then(|| Self {
            settlement,
            result: result.as_deref().unwrap_or_default(),
            lease,
        })
    }

    /// The arguments for lua/work/complete.lua.
    fn push(&self, args: &mut Arguments) {
        let Self {
            settlement,
            result,
            lease,
        } = self;
        let LeaseParts {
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
        let tail_bytes = decimal_digits(event_bytes as u32) + event_bytes + 2;
        let bytes = record_bytes + tail_bytes + result.len() + PAST_COST;
        args.push(lease.member);
        args.push(&settlement.receipt);
        args.push_text(format_args!(
            "c {attempt} {max_attempts} {crashes} {due_ms} {order:014} "
        ));
        args.push_text(format_args!("{bytes}"));
        args.begin(format_args!("{session} {token} 1\n{}:", result.len()));
        args.go_on(result);
        args.push_text(format_args!(
            ",{event_bytes}:{letter}{attempt}\u{1f}{rest},"
        ));
        match lease.id {
            "" => args.push(""),
            _ => args.push_text(format_args!("{due_ms}")),
        }
        args.push(lease.id);
    }
}

fn decimal_digits(number: u32) -> usize {
    number.checked_ilog10().unwrap_or(0) as usize + 1
}

/// Whether a policy keeps the record. If not, lua/work/settle.lua settles the job.
fn keeps(retention: Retention) -> bool {
    ![retention.age_ms, retention.count, retention.bytes].contains(&Some(0))
}
