//! The report of a copy or a dry run: its counts, and the items that are left out or would change.

use hourhand_store::ImportOutcome;
use hourhand_store::maintain::copy::{CopyItem, CopyPlan, CopyPlanStep, RELEASE, SCHEDULE, TOKEN};
use serde::Serialize;

use crate::print::output::{StdoutPrinter, escape_line, print_note};

/// How many of the jobs that an outbox has purged are named.
const SPARED_SHOWN: usize = 10;

/// The answer of `store copy`. docs/reference/json-output.md has the meaning of each key.
#[derive(Debug, Default, Serialize)]
pub(super) struct StoreCopyReport {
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
    pub(super) left_out: Vec<CopyReportItem>,
    /// What a dry run would do, apart from adding jobs, ids and state.
    #[serde(skip_serializing_if = "Option::is_none")]
    changes: Option<Vec<CopyReportItem>>,
    #[serde(skip)]
    spared: Vec<String>,
}

/// An item, and why it is left out or changed.
#[derive(Debug, Serialize, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CopyReportItem {
    what: &'static str,
    name: String,
    why: &'static str,
}

impl CopyReportItem {
    fn new(step: &CopyPlanStep, why: &'static str) -> Self {
        let (what, name) = step.thing().name();
        Self { what, name, why }
    }

    pub(super) fn line(&self) -> String {
        format!("{} {}: {}", self.what, escape_line(&self.name), self.why)
    }
}

impl StoreCopyReport {
    /// `unread` has the item types of the source that the plan may lack.
    pub(super) fn from_plan(plan: &CopyPlan, unread: &[&'static str], is_dry_run: bool) -> Self {
        let mut report = Self {
            queues: plan.queues.len() as u64,
            ..Self::default()
        };
        let mut changes = Vec::new();
        for step in plan.steps.values() {
            report.count_step(step);
            if let Some(reason) = step.left_out {
                report.left_out.push(CopyReportItem::new(step, reason));
            }
            if is_dry_run && let Some(change) = describe_change(step) {
                changes.push(CopyReportItem::new(step, change));
            }
        }

        let why = "the source has some that can't be read: `hourhand doctor` shows why";
        report
            .left_out
            .extend(unread.iter().map(|what| CopyReportItem {
                what,
                name: "*".to_owned(),
                why,
            }));

        report.left_out.sort_unstable();
        changes.sort_unstable();
        Self {
            changes: is_dry_run.then_some(changes),
            spared: plan.spared.clone(),
            ..report
        }
    }

    fn count_step(&mut self, step: &CopyPlanStep) {
        self.gone += u64::from(step.is_gone());

        let copied = u64::from(step.takes && step.source.is_some());
        let is_left_out = !step.takes && step.left_out.is_some();
        match step.thing() {
            CopyItem::Job(_) if step.source.is_none() || is_left_out => {}
            CopyItem::Job(job) => match step.answer() {
                ImportOutcome::Copied => {
                    self.copied += 1;
                    self.taken_back += u64::from(job.taken_back);
                }
                ImportOutcome::There => self.already_there += 1,
                ImportOutcome::Before => self.copied_before += 1,
                ImportOutcome::Renewed => self.renewed += 1,
                ImportOutcome::Doubtful => self.doubtful += 1,
            },
            CopyItem::Id(_) => self.remembered_ids += copied,
            CopyItem::State(_) => self.state += copied,
            CopyItem::Record(TOKEN, ..) => self.tokens += copied,
            CopyItem::Record(SCHEDULE, ..) => self.schedules += copied,
            CopyItem::Record(RELEASE, ..) => self.releases = step.takes,
            _ => {}
        }
    }

    fn is_dry_run(&self) -> bool {
        self.changes.is_some()
    }

    pub(super) fn print(&self, out: &mut StdoutPrinter) {
        self.print_notes();

        let changes: String = self
            .changes
            .iter()
            .flatten()
            .map(|change| change.line() + "\n")
            .collect();
        let copied = if self.is_dry_run() {
            "would be copied"
        } else {
            "copied"
        };
        let text = format!(
            "{changes}{} jobs {copied}, {} already there",
            self.copied, self.already_there
        );
        out.json_or_text(self, &text);
    }

    /// Explains on stderr each special count that is not zero.
    fn print_notes(&self) {
        let are = if self.is_dry_run() {
            "would be"
        } else {
            "are now"
        };
        let were = if self.is_dry_run() {
            "would be"
        } else {
            "were"
        };
        let spared = escape_line(&self.spared[..self.spared.len().min(SPARED_SHOWN)].join(", "));
        let note_count = |count: u64, text: &str| {
            if count > 0 {
                print_note(&format!("{count} {text}"));
            }
        };

        note_count(
            self.spared.len() as u64,
            &format!(
                "jobs were deleted in the source, and stay because a runner works on the target, such as {spared}"
            ),
        );
        note_count(
            self.taken_back,
            &format!("jobs {were} reclaimed from lost runners, which counts as a crash"),
        );
        note_count(
            self.copied_before,
            "jobs of an earlier copy have run in the target or were removed there, and are not copied again",
        );
        note_count(
            self.renewed,
            &format!("jobs of an earlier copy {were} updated in the target"),
        );
        note_count(
            self.gone,
            &format!(
                "jobs are no longer in the source, and {were} cancelled or deleted in the target"
            ),
        );
        note_count(
            self.doubtful,
            &format!(
                "jobs may have run since the backup was made, and {are} dead letters: `hourhand dead retry` runs them"
            ),
        );
        note_count(self.journals, "recordings of attempts copied");

        if self.releases && !self.is_dry_run() {
            print_note("the target now has the releases of the source");
        }
    }
}

/// How a dry run describes a step. `None` for ids, for new jobs and state, and if nothing changes.
fn describe_change(step: &CopyPlanStep) -> Option<&'static str> {
    if !step.takes {
        return None;
    }

    match (step.thing(), step.answer()) {
        (CopyItem::Id(_), _) => None,
        (CopyItem::Job(_), _) if step.source.is_none() && !step.is_gone() => None,
        _ if step.source.is_none() => Some("would be removed: the source no longer has it"),
        (_, ImportOutcome::Renewed) => Some("would become as in the source"),
        (_, ImportOutcome::Doubtful) => Some("would be added as a dead letter"),
        (CopyItem::Job(_) | CopyItem::State(_), _) => None,
        _ => Some("would be added"),
    }
}
