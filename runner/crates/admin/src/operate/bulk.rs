//! Changes all jobs of a filter, page by page.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::mem::{replace, take};
use std::str::FromStr;
use std::time::Duration;

use hourhand_core::job::{Due, JobView, State};
use hourhand_core::spelled;
use hourhand_store::checks::lasting_record;
use hourhand_store::operate::listing::{Phase, reached};
use hourhand_store::{
    BATCH_MAX, Change, Counted, JobRef, ListQuery, Operate, Page, Retention, StoreError, Verdict,
};

use self::order::{Listed, change_step, drop_expired, drop_outdated, steps, sure};
use super::act::requeues;
use super::exit::ActionError;
use super::search::Wanted;
use super::{actions, removal};

pub mod order;

/// How many jobs that [held their keys](Listed::held_key) a retry keeps in memory.
const HOLDERS_MAX: usize = 100_000;

spelled! {
    /// What an operator does to many jobs.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Action {
        Retry = "retry",
        RunNow = "run-now",
        Cancel = "cancel",
        Delete = "delete",
    }
}

impl Action {
    /// The order to do it to `jobs`, such as "Run 3 jobs now".
    pub fn of(self, jobs: &str) -> String {
        match self {
            Self::Retry => format!("Retry {jobs}"),
            Self::RunNow => format!("Run {jobs} now"),
            Self::Cancel => format!("Cancel {jobs}"),
            Self::Delete => format!("Delete {jobs}"),
        }
    }

    /// The change of each job. A cancelled job is kept for `retention`.
    pub fn change(self, retention: Retention) -> Change {
        match self {
            Self::Retry => Change::Requeue,
            Self::RunNow => Change::Reschedule(Due::NOW),
            Self::Cancel => Change::Cancel(retention),
            Self::Delete => Change::Delete,
        }
    }

    /// The states of a filter that it applies to. A retry needs named states: it would repeat all completed work.
    pub fn states(self, named: &[State]) -> Vec<State> {
        use State::{Cancelled, Completed, Dead, Ready, Running, Scheduled};
        let own: &[State] = match self {
            Self::Retry if named.is_empty() => &[],
            Self::Retry => &[Completed, Cancelled, Dead],
            Self::RunNow => &[Scheduled],
            Self::Cancel => &[Scheduled, Ready, Running],
            Self::Delete => &[Scheduled, Ready, Completed, Cancelled, Dead],
        };
        own.iter()
            .copied()
            .filter(|state| named.is_empty() || named.contains(state))
            .collect()
    }
}

impl FromStr for Action {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|action| action.as_str() == text);
        found.ok_or_else(|| format!("expected retry, run-now, cancel or delete, got {text:?}"))
    }
}

/// The time that parts the jobs so far from those that come or change from now on. It is the last millisecond that is over by
/// the store's clock: more may happen in the current one.
pub async fn cutoff_ms(store: &dyn Operate) -> Result<u64, StoreError> {
    // A job that was enqueued just before this call belongs to those so far.
    tokio::time::sleep(Duration::from_millis(1)).await;
    Ok(store
        .counts_of(Counted::None)
        .await?
        .now_ms
        .saturating_sub(1))
}

/// Whether a job was in one of these states at `until_ms` already, and has not changed since.
pub fn was_there(view: &JobView, states: &[State], until_ms: u64) -> bool {
    // Becoming due and starting leave no event.
    let entered_ms = match view.state {
        State::Running if !states.contains(&State::Ready) => {
            view.started_us.unwrap_or_default() / 1_000
        }
        State::Ready | State::Running if !states.contains(&State::Scheduled) => view.due_ms,
        _ => 0,
    };
    entered_ms <= until_ms
        && view
            .history
            .iter()
            .all(|event| event.at_us / 1_000 <= until_ms)
}

/// Whether a job waited for a retry at `until_ms`, and has only failed again since. If the states have running jobs, the retry
/// may have been running then.
pub fn was_retrying(view: &JobView, states: &[State], until_ms: u64) -> bool {
    let last = view
        .history
        .iter()
        .rfind(|event| match event.event.as_str() {
            "started" if states.contains(&State::Running) => false,
            "started" | "retry" => event.at_us / 1_000 <= until_ms,
            _ => true,
        });
    last.is_some_and(|event| event.event == "retry")
}

/// What became of jobs that were to be changed.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    pub done: u64,
    /// Jobs whose runner was asked to stop them.
    pub asked: u64,
    /// Jobs that changed between the listing and their turn.
    pub changed: u64,
    /// Dead letters that are newer than this command.
    pub later: u64,
    /// Jobs that were not retried, because newer jobs have taken their ids.
    pub outdated: u64,
    /// Jobs that are past their deadline.
    pub expired: u64,
}

impl Counts {
    /// Both together.
    pub fn and(self, other: Self) -> Self {
        Self {
            done: self.done + other.done,
            asked: self.asked + other.asked,
            changed: self.changed + other.changed,
            later: self.later + other.later,
            outdated: self.outdated + other.outdated,
            expired: self.expired + other.expired,
        }
    }

    pub fn skipped(self) -> u64 {
        self.changed + self.later
    }

    /// The warning for the jobs that were left out.
    pub fn warning(self) -> Option<String> {
        let Self {
            outdated, expired, ..
        } = self;
        let mut texts = Vec::new();
        if outdated > 0 {
            texts.push(format!(
                "{outdated} left out, because newer jobs have taken their ids: retry one by its name, such as ID~NUMBER"
            ));
        }
        if expired > 0 {
            texts.push(format!(
                "{expired} left out, past their deadline: `hourhand job edit ID --deadline WHEN` sets a new one"
            ));
        }
        (!texts.is_empty()).then(|| texts.join("; "))
    }

    /// Counts the verdict on a job.
    fn add(&mut self, change: Change, verdict: Verdict) {
        *match verdict {
            Verdict::Done => &mut self.done,
            Verdict::Asked if matches!(change, Change::Cancel(_)) => &mut self.asked,
            Verdict::Conflict(State::Dead) => &mut self.later,
            _ => &mut self.changed,
        } += 1;
    }
}

/// Whether a job of a list was retried although a newer job has taken its id. Lists name such a job `ID~NUMBER`.
pub fn is_superseded(job: &JobRef, change: Change, verdict: Verdict) -> bool {
    requeues(change) && verdict == Verdict::Done && lasting_record(&job.id).is_some()
}

/// The warning for jobs that were chosen one by one: for those retried although newer jobs have their ids, and for those that
/// are past their deadline.
pub fn warning_text(superseded: u64, expired: u64) -> Option<String> {
    let mut texts = Vec::new();
    if superseded > 0 {
        texts.push(format!(
            "newer jobs have taken the ids of {superseded} of them: a retry does not replace those"
        ));
    }

    let left_out = Counts {
        expired,
        ..Counts::default()
    };
    texts.extend(left_out.warning());
    (!texts.is_empty()).then(|| texts.join("; "))
}

/// Changes the wanted jobs of a query for which `keeps` is true, page by page, while `goes_on` returns true for what was done so
/// far. Once false, it must stay so. Returns the counts also after an error: the same call goes on with the rest.
///
/// A retry begins with the oldest, so that the jobs of an ordering key run again in their order.
pub async fn change_all(
    store: &dyn Operate,
    change: Change,
    by: &str,
    (query, wanted): (ListQuery, &Wanted),
    keeps: impl Fn(&mut JobView) -> bool,
    goes_on: impl Fn(Counts) -> bool,
) -> (Counts, Result<(), ActionError>) {
    let mut pages = Pages {
        store,
        change,
        by,
        query,
        wanted,
        keeps,
        goes_on,
        counts: Counts::default(),
    };
    let ended = match requeues(change) {
        true => pages.oldest_first().await,
        false => pages.as_listed().await,
    };
    (pages.counts, ended)
}

/// A change of many jobs that is under way.
struct Pages<'a, K, G> {
    store: &'a dyn Operate,
    change: Change,
    by: &'a str,
    query: ListQuery,
    wanted: &'a Wanted,
    keeps: K,
    goes_on: G,
    counts: Counts,
}

impl<K: Fn(&mut JobView) -> bool, G: Fn(Counts) -> bool> Pages<'_, K, G> {
    fn is_stopped(&self) -> bool {
        !(self.goes_on)(self.counts)
    }

    /// A cancel or delete keeps the waiting jobs that may block others until it has listed all waiting jobs: see [`removal`].
    async fn as_listed(&mut self) -> Result<(), ActionError> {
        let (mut cursor, mut blocking) = (None, Vec::new());
        loop {
            let mut page = self.read(cursor).await?;
            cursor = page.cursor;
            let more_wait = matches!(
                cursor.as_deref().and_then(reached),
                Some((Phase::Waiting, _))
            );
            if more_wait && removal::removes(self.change) {
                blocking.extend(page.items.extract_if(.., |job| job.ties.may_block()));
                self.apply(&page.items, false).await?;
            } else {
                let is_stale = !blocking.is_empty();
                blocking.extend(page.items);
                self.apply(&take(&mut blocking), is_stale).await?;
            }
            if self.is_stopped() || cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Stores list finished jobs with the newest first. So this walks to the end, keeps only the cursors, and reads the pages again on its
    /// way back. It keeps the first page itself: that has no cursor, and jobs that end meanwhile would shift it. It also keeps the
    /// jobs that [held their keys](Listed::held_key), whose turn may be on an older page.
    async fn oldest_first(&mut self) -> Result<(), ActionError> {
        let Page {
            items,
            cursor: mut next,
        } = self.read(None).await?;
        let (mut holders, newest): (Vec<_>, Vec<_>) =
            items.into_iter().partition(|job| job.held_key);
        // The store checks dead letters as it changes them. Other jobs that are kept may change during the walk.
        let is_stale = next.is_some() && !self.change.only_if_dead();
        let mut cursors = Vec::new();
        while let Some(cursor) = next {
            if self.is_stopped() {
                return Ok(());
            }
            let page = self.read(Some(cursor.clone())).await?;
            cursors.extend((!page.items.is_empty()).then_some(cursor));
            holders.extend(page.items.into_iter().filter(|job| job.held_key));
            if holders.len() > HOLDERS_MAX {
                return Err(ActionError::conflict(format!(
                    "expected at most {HOLDERS_MAX} jobs that were cancelled while they held an ordering key, got more: \
                     none of them was retried. Retry one queue at a time, or narrow the filter"
                )));
            }
            next = page.cursor;
        }
        holders.sort_by_key(|job| Reverse(job.turn));
        let mut jobs: Vec<Listed> = Vec::new();
        while let Some(cursor) = cursors.pop() {
            let mut page = self.read(Some(cursor)).await?.items;
            page.retain(|new| !new.held_key && jobs.iter().all(|known| known.job != new.job));
            jobs.extend(page);
            let last = jobs.iter().map(|job| job.turn).max().unwrap_or_default();
            let older = holders.split_off(holders.partition_point(|job| job.turn > last));
            jobs.extend(self.still_kept(older).await?);
            jobs.sort_by_key(|job| job.turn);
            let rest = jobs.split_off(sure(&jobs));
            self.apply(&replace(&mut jobs, rest), false).await?;
            if self.is_stopped() {
                return Ok(());
            }
        }
        jobs.extend(newest.into_iter().chain(holders));
        jobs.sort_by_key(|job| job.turn);
        self.apply(&jobs, is_stale).await
    }

    async fn still_kept<L: Borrow<Listed>>(&self, jobs: Vec<L>) -> Result<Vec<L>, StoreError> {
        let mut kept = Vec::new();
        for listed in jobs.into_iter().take_while(|_| !self.is_stopped()) {
            let JobRef { queue, id } = &listed.borrow().job;
            if self
                .store
                .find(Some(queue), id)
                .await?
                .iter_mut()
                .any(&self.keeps)
            {
                kept.push(listed);
            }
        }
        Ok(kept)
    }

    /// The wanted jobs of a page. For a retry, the oldest come first.
    async fn read(&self, cursor: Option<String>) -> Result<Page<Listed>, StoreError> {
        let query = ListQuery {
            cursor,
            limit: BATCH_MAX,
            ..self.query.clone()
        };
        let Page { mut items, cursor } = self.wanted.list(self.store, &query, &self.keeps).await?;
        if requeues(self.change) {
            items.reverse();
        }
        Ok(Page {
            items: items.iter().map(Listed::from).collect(),
            cursor,
        })
    }

    /// Changes jobs. Stale ones were listed some pages ago, and are read again first.
    async fn apply(&mut self, jobs: &[Listed], is_stale: bool) -> Result<(), ActionError> {
        let change = self.change;
        for jobs in steps(jobs, change) {
            let mut jobs = if is_stale {
                self.still_kept(jobs).await?
            } else {
                jobs
            };
            if self.is_stopped() {
                break;
            }
            self.counts.outdated += drop_outdated(&mut jobs, change);
            self.counts.expired += drop_expired(self.store, &mut jobs, change).await?;
            let unsure = |error| {
                ActionError::unsure(error, &format!("up to {} more", jobs.len()), change.done())
            };
            let verdicts = change_step(self.store, &jobs, change, self.by)
                .await
                .map_err(unsure)?;
            let before = self.counts.done + self.counts.asked;
            for verdict in verdicts {
                self.counts.add(change, verdict);
            }
            actions::report_many(
                self.counts.done + self.counts.asked - before,
                self.in_words(),
            );
        }
        Ok(())
    }

    /// Such as "dead letters of kind mail requeued".
    fn in_words(&self) -> String {
        let jobs = if self.change.only_if_dead() {
            "dead letters"
        } else {
            "jobs"
        };
        let kind = self
            .query
            .kind
            .as_ref()
            .map(|kind| format!(" of kind {kind}"))
            .unwrap_or_default();
        let queue = self
            .query
            .queue
            .as_ref()
            .map(|queue| format!(" in queue {queue}"))
            .unwrap_or_default();
        format!("{jobs}{kind}{queue} {}", self.change.done())
    }
}
