//! Many dead letters at once: grouped by error, and retried or deleted page by page.

use hourhand_core::job::{JobView, State};
use hourhand_store::{BATCH_MAX, Change, Counted, JobRef, ListQuery, Operate, StoreError, Verdict};

use super::exit::CliError;

/// Longest text of a group, in characters.
const KEY_CHARS_MAX: usize = 160;
/// The group of dead letters without an error.
pub(crate) const OTHER: &str = "(other)";

/// Dead letters that are counted together.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) count: u64,
    pub(crate) first_ms: u64,
    pub(crate) last_ms: u64,
}

impl Group {
    /// None yet. The first one dies at this time.
    pub(crate) fn from(at_ms: u64) -> Self {
        Self { count: 0, first_ms: at_ms, last_ms: at_ms }
    }

    pub(crate) fn add(&mut self, at_ms: u64) {
        self.count += 1;
        self.first_ms = self.first_ms.min(at_ms);
        self.last_ms = self.last_ms.max(at_ms);
    }
}

/// The reason and the first line of the error, with each number as `#`: jobs that failed alike have the same.
pub(crate) fn error_group(view: &JobView) -> String {
    let group = view.error.as_ref().map(|error| format!("{}: {}", error.reason, error_key(&error.message)));
    group.unwrap_or_else(|| OTHER.to_owned())
}

/// The first line of a message with each number as `#`, so that messages with different ids are grouped.
fn error_key(message: &str) -> String {
    let mut key = String::new();
    let mut in_number = false;
    for c in message.lines().next().unwrap_or_default().chars().take(KEY_CHARS_MAX) {
        if !c.is_ascii_digit() {
            // A form would change a line end.
            key.push(if c.is_control() { ' ' } else { c });
        } else if !in_number {
            key.push('#');
        }
        in_number = c.is_ascii_digit();
    }
    key
}

/// The limit for [`Change::DeleteDead`] and [`Change::RequeueDead`] that spares all jobs which die from now on. It is the last
/// millisecond that is over by the store's clock: more jobs may die in the current one.
pub(crate) async fn cutoff_ms(store: &dyn Operate) -> Result<u64, StoreError> {
    Ok(store.counts_of(Counted::None).await?.now_ms.saturating_sub(1))
}

/// What became of dead letters that were to be changed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) done: u64,
    /// Dead letters that another command has retried or deleted.
    pub(crate) changed: u64,
    /// Dead letters that are newer than this command.
    pub(crate) later: u64,
}

impl Counts {
    /// Both together.
    pub(crate) fn and(self, other: Self) -> Self {
        let Self { done, changed, later } = other;
        Self { done: self.done + done, changed: self.changed + changed, later: self.later + later }
    }
}

/// Changes the dead letters of a query for which `is_wanted` is true, page by page, while `goes_on` returns true for what
/// was done so far. Returns the counts also after an error: the same call goes on with the rest.
pub(crate) async fn change_all(
    store: &dyn Operate,
    change: Change,
    by: &str,
    mut query: ListQuery,
    is_wanted: impl Fn(&JobView) -> bool,
    mut goes_on: impl FnMut(Counts) -> bool,
) -> (Counts, Result<(), CliError>) {
    query.limit = BATCH_MAX;
    let mut counts = Counts::default();
    loop {
        let page = match store.list(&query).await {
            Ok(page) => page,
            Err(error) => return (counts, Err(error.into())),
        };
        let wanted = page.items.into_iter().filter(&is_wanted);
        // The oldest first: jobs that run again keep their order.
        let jobs: Vec<JobRef> =
            wanted.rev().map(|view| JobRef { queue: view.job.queue, id: view.job.id }).collect();
        if !jobs.is_empty() {
            let verdicts = match store.change(&jobs, change, by).await {
                Ok(verdicts) => verdicts,
                Err(error) => {
                    let some = format!("up to {} more", jobs.len());
                    return (counts, Err(CliError::unsure(error, &some, change.done())));
                }
            };
            for verdict in verdicts {
                *match verdict {
                    Verdict::Done => &mut counts.done,
                    Verdict::Conflict(State::Dead) => &mut counts.later,
                    _ => &mut counts.changed,
                } += 1;
            }
        }
        query.cursor = page.cursor;
        if !goes_on(counts) || query.cursor.is_none() {
            return (counts, Ok(()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_differ_in_numbers_are_one() {
        assert_eq!(error_key("bad id 7 at src/lib.rs:10:5\nmore"), "bad id # at src/lib.rs:#:#");
        assert_eq!(error_key("50 %\rdone"), "# % done");
        assert_eq!(error_key(""), "");
        assert_eq!(error_key(&"é".repeat(500)).chars().count(), KEY_CHARS_MAX);
    }
}
