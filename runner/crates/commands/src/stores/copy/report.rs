//! What a copy has done, or would do: its counts, and the things that it names.

use hourhand_store::Imported;
use hourhand_store::maintain::copy::{Plan, RELEASE, SCHEDULE, TOKEN, Thing};
use serde::Serialize;

use crate::print::output::{Out, note, plain};

/// How many of the jobs that an outbox has purged are named.
const SPARED_SHOWN: usize = 10;

/// The answer of `store copy`. docs/reference/json-output.md has the meaning of each key.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) copied: u64,
    already_there: u64,
    copied_before: u64,
    renewed: u64,
    gone: u64,
    doubtful: u64,
    taken_back: u64,
    remembered_ids: u64,
    queues: u64,
    state: u64,
    tokens: u64,
    schedules: u64,
    releases: bool,
    pub(super) journals: u64,
    pub(super) left_out: Vec<Named>,
    /// What a dry run would do, apart from adding jobs, ids and state.
    #[serde(skip_serializing_if = "Option::is_none")]
    changes: Option<Vec<Named>>,
    #[serde(skip)]
    spared: Vec<String>,
}

/// A thing, and why it is left out or changed.
#[derive(Debug, Serialize, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Named {
    what: &'static str,
    name: String,
    why: &'static str,
}

impl Named {
    pub(super) fn line(&self) -> String {
        format!("{} {}: {}", self.what, plain(&self.name), self.why)
    }
}

impl Report {
    /// `unread` are the sorts of things of the source that the plan may lack.
    pub(super) fn of(plan: &Plan, unread: &[&'static str], is_dry: bool) -> Self {
        let mut report = Self {
            queues: plan.queues.len() as u64,
            ..Self::default()
        };
        let mut changes = Vec::new();
        for step in plan.steps.values() {
            let named = |why| {
                let (what, name) = step.thing().name();
                Named { what, name, why }
            };
            report.left_out.extend(step.left_out.map(named));
            let is_brought = u64::from(step.takes && step.source.is_some());
            report.gone += u64::from(step.is_gone());
            match (step.thing(), step.answer()) {
                (Thing::Job(_), _)
                    if step.source.is_none() || !step.takes && step.left_out.is_some() => {}
                (Thing::Job(job), Imported::Copied) => {
                    report.copied += 1;
                    report.taken_back += u64::from(job.taken_back);
                }
                (Thing::Job(_), Imported::There) => report.already_there += 1,
                (Thing::Job(_), Imported::Before) => report.copied_before += 1,
                (Thing::Job(_), Imported::Renewed) => report.renewed += 1,
                (Thing::Job(_), Imported::Doubtful) => report.doubtful += 1,
                (Thing::Id(_), _) => report.remembered_ids += is_brought,
                (Thing::State(_), _) => report.state += is_brought,
                (Thing::Record(TOKEN, ..), _) => report.tokens += is_brought,
                (Thing::Record(SCHEDULE, ..), _) => report.schedules += is_brought,
                (Thing::Record(RELEASE, ..), _) => report.releases = step.takes,
                _ => {}
            }
            changes.extend(match (step.thing(), step.answer()) {
                (thing, _) if !is_dry || !step.takes || matches!(thing, Thing::Id(_)) => None,
                (Thing::Job(_), _) if step.source.is_none() && !step.is_gone() => None,
                _ if step.source.is_none() => {
                    Some(named("would be removed: the source no longer has it"))
                }
                (_, Imported::Renewed) => Some(named("would become as in the source")),
                (_, Imported::Doubtful) => Some(named("would be added as a dead letter")),
                (Thing::Job(_) | Thing::State(_), _) => None,
                _ => Some(named("would be added")),
            });
        }
        let why = "the source has some that can't be read: `hourhand doctor` shows why";
        report.left_out.extend(unread.iter().map(|what| Named {
            what,
            name: "*".to_owned(),
            why,
        }));
        report.left_out.sort_unstable();
        changes.sort_unstable();
        Self {
            changes: is_dry.then_some(changes),
            spared: plan.spared.clone(),
            ..report
        }
    }

    pub(super) fn print(&self, out: &mut Out) {
        let [are, were] = if self.changes.is_some() {
            ["would be"; 2]
        } else {
            ["are now", "were"]
        };
        let spared = plain(&self.spared[..self.spared.len().min(SPARED_SHOWN)].join(", "));
        for (count, text) in [
            (
                self.spared.len() as u64,
                format!(
                    "jobs were deleted in the source, and stay because a runner works on the target, such as {spared}"
                ),
            ),
            (self.taken_back, format!("jobs {were} reclaimed from lost runners, which counts as a crash")),
            (
                self.copied_before,
                "jobs of an earlier copy have run in the target or were removed there, and are not copied again"
                    .into(),
            ),
            (self.renewed, format!("jobs of an earlier copy {were} updated in the target")),
            (
                self.gone,
                format!("jobs are no longer in the source, and {were} cancelled or deleted in the target"),
            ),
            (
                self.doubtful,
                format!(
                    "jobs may have run since the backup was made, and {are} dead letters: `hourhand dead retry` runs them"
                ),
            ),
            (self.journals, "journals of attempts copied".into()),
        ] {
            if count > 0 {
                note(&format!("{count} {text}"));
            }
        }
        if self.releases && self.changes.is_none() {
            note("the target now has the releases of the source");
        }
        let changes: String = self
            .changes
            .iter()
            .flatten()
            .map(|change| change.line() + "\n")
            .collect();
        let copied = if self.changes.is_some() {
            "would be copied"
        } else {
            "copied"
        };
        out.answer(
            self,
            &format!(
                "{changes}{} jobs {copied}, {} already there",
                self.copied, self.already_there
            ),
        );
    }
}
