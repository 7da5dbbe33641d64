//! Where the live runners differ in what they serve. Commands, the API, the dashboard, metrics and alerts all ask
//! [`differences`].

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_core::spelled;
use hourhand_store::RunnerInfo;
use hourhand_util::schema;
use schemars::JsonSchema;
use serde::Serialize;

use crate::report::{LiveRunner, Progress, Refused, Report};

/// Most kinds, versions or runners in one list of a message.
const NAMED_MAX: usize = 5;
/// In place of the version of a runner that reports none.
const UNKNOWN: &str = "unknown";

spelled! {
    /// The sorts of difference.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum What: Serialize {
        /// Runners don't serve the current release.
        Release = "release",
        /// Runners serve a kind on different versions.
        Versions = "versions",
        /// Runners serve a kind on the same version, but some have another file for it that doesn't load.
        Refused = "refused",
        /// Like `Versions`, but by the runners' settings: they take a limited share, or have no queue in common.
        Intended = "intended",
        /// Runners report no versions.
        Unknown = "unknown",
    }
}

/// A difference in what the live runners serve. Kinds that differ in the same way, as those of one module do, share one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Difference {
    /// The sort of difference.
    #[schemars(with = "String", extend("enum" = What::ALL))]
    pub what: What,
    /// Empty for `release` and `unknown`.
    #[schemars(with = "Vec<schema::Name>")]
    pub kinds: Vec<Name>,
    /// The names of runners, by what they serve: a version, `release N`, `a part of release N`, `no release` or `unknown`.
    pub runners: Sides,
    /// Why a runner does not serve what it should.
    pub reason: Option<String>,
    /// The difference in one sentence.
    pub message: String,
}

/// The names of runners, by what they serve.
pub type Sides = BTreeMap<String, Vec<String>>;

impl Difference {
    /// Whether an operator should end it, unless an update is under way.
    pub fn is_fault(&self) -> bool {
        !matches!(self.what, What::Intended | What::Unknown)
    }

    fn new(
        what: What,
        kinds: Vec<Name>,
        runners: Sides,
        reason: Option<String>,
        text: String,
    ) -> Self {
        let message = reason
            .iter()
            .fold(text, |text, reason| format!("{text}; {reason}"));
        Self {
            what,
            kinds,
            runners,
            reason,
            message,
        }
    }
}

/// A runner that reports its versions.
type Known<'a> = (&'a RunnerInfo, &'a Report);

/// Where these runners differ, faults first. Those that still load their first handlers don't count.
pub fn differences(live: &[LiveRunner]) -> Vec<Difference> {
    let started = || live.iter().filter(|runner| !runner.info.loading);
    let known = started().filter_map(|runner| Some((&runner.info, runner.report.as_ref()?)));
    let current = live
        .iter()
        .filter_map(|runner| runner.report.as_ref()?.release.as_ref()?.current)
        .max();
    // The release explains all other differences of a runner that is behind.
    let is_behind = |(_, report): &Known<'_>| {
        report
            .release
            .as_ref()
            .is_some_and(|own| own.serves < current)
    };
    let (behind, known): (Vec<Known<'_>>, Vec<Known<'_>>) = known.partition(is_behind);
    let mut found = of_kinds(&known);
    found.extend(
        current
            .filter(|_| !behind.is_empty())
            .map(|current| of_release(&behind, current)),
    );
    let unknown: Vec<String> = started()
        .filter(|runner| runner.report.is_none())
        .map(|runner| runner.info.name.clone())
        .collect();
    if !unknown.is_empty() {
        let text = format!(
            "the versions on {} are unknown: earlier releases of Hourhand report none",
            runners(&unknown)
        );
        found.push(Difference::new(
            What::Unknown,
            Vec::new(),
            [(UNKNOWN.into(), unknown)].into(),
            None,
            text,
        ));
    }
    found.sort_by(|a, b| (a.what, &a.kinds).cmp(&(b.what, &b.kinds)));
    found
}

/// The runners that serve each kind, by version.
pub fn by_kind(live: &[LiveRunner]) -> BTreeMap<&Name, Sides> {
    let mut kinds: BTreeMap<&Name, Sides> = BTreeMap::new();
    for LiveRunner { info, report, .. } in live {
        for kind in &info.kinds {
            let serving = report.as_ref().and_then(|report| report.versions.get(kind));
            let version = serving.map_or(UNKNOWN, |serving| &serving.version);
            kinds
                .entry(kind)
                .or_default()
                .entry(version.to_owned())
                .or_default()
                .push(info.name.clone());
        }
    }
    kinds
}

/// Lines that name the runners which serve one of these kinds on another version than the given one, or on an unknown one.
pub fn elsewhere(live: &[LiveRunner], versions: &BTreeMap<Name, String>) -> Vec<String> {
    let mut others: BTreeMap<(String, Vec<String>), Vec<&Name>> = BTreeMap::new();
    for (kind, sides) in by_kind(live) {
        let Some(wanted) = versions.get(kind) else {
            continue;
        };
        for side in sides.into_iter().filter(|(version, _)| version != wanted) {
            others.entry(side).or_default().push(kind);
        }
    }
    let line = |((version, names), kinds): ((String, Vec<String>), Vec<&Name>)| {
        let version = if version == UNKNOWN {
            "an unknown version"
        } else {
            &version
        };
        // All are named: the operator must go to each.
        format!(
            "{} on {version} on {} {}",
            subject(&kinds),
            noun(&names),
            names.join(", ")
        )
    };
    others.into_iter().map(line).collect()
}

fn of_release(behind: &[Known<'_>], current: u64) -> Difference {
    let (mut sides, mut reason) = (Sides::new(), None);
    for (info, own) in behind
        .iter()
        .filter_map(|(info, report)| Some((info, report.release.as_ref()?)))
    {
        let serves = match (own.serves, own.part) {
            (Some(number), _) => format!("release {number}"),
            (None, Some(number)) => format!("a part of release {number}"),
            (None, None) => "no release".to_owned(),
        };
        sides.entry(serves).or_default().push(info.name.clone());
        if let Some((number, Progress::Failed(why))) = &own.next
            && *number == current
        {
            reason.get_or_insert_with(|| format!("{} cannot load it: {why}", info.name));
        }
    }
    let text = format!(
        "release {current} is current, but not all runners serve it: {}",
        on_each(&sides)
    );
    Difference::new(What::Release, Vec::new(), sides, reason, text)
}

fn of_kinds(known: &[Known<'_>]) -> Vec<Difference> {
    let mut versions: BTreeMap<&Name, Vec<(&str, &RunnerInfo)>> = BTreeMap::new();
    let mut refusals: BTreeMap<&Name, Vec<(&RunnerInfo, &Refused)>> = BTreeMap::new();
    for (info, report) in known {
        for (kind, serving) in &report.versions {
            versions
                .entry(kind)
                .or_default()
                .push((&serving.version, info));
        }
        for refused in &report.refused {
            refused
                .kinds
                .iter()
                .for_each(|kind| refusals.entry(kind).or_default().push((info, refused)));
        }
    }
    let mut alike: BTreeMap<(What, Sides, Option<String>), Vec<Name>> = BTreeMap::new();
    for (kind, all) in versions {
        let reason = refusals.get(kind).map(|refusals| why_refused(refusals));
        let what = match (all.iter().all(|(version, _)| *version == all[0].0), &reason) {
            (true, None) => continue,
            (true, Some(_)) => What::Refused,
            (false, None) if !jobs_are_split(&all) => What::Intended,
            (false, _) => What::Versions,
        };
        let mut sides = Sides::new();
        for (version, info) in all {
            sides
                .entry(version.to_owned())
                .or_default()
                .push(info.name.clone());
        }
        alike
            .entry((what, sides, reason))
            .or_default()
            .push(kind.clone());
    }
    let difference =
        |((what, sides, reason), kinds): ((What, Sides, Option<String>), Vec<Name>)| {
            let state = match what {
                What::Refused => "still on an earlier version",
                What::Intended => {
                    "on different versions, on runners with --share or with separate queues"
                }
                _ => "on different versions",
            };
            let text = format!("{} {state}: {}", subject(&kinds), on_each(&sides));
            Difference::new(what, kinds, sides, reason, text)
        };
    alike.into_iter().map(difference).collect()
}

/// Whether two runners without `--share` take the same jobs on different versions.
fn jobs_are_split(all: &[(&str, &RunnerInfo)]) -> bool {
    let full = || all.iter().filter(|(_, info)| info.share.is_none());
    let meet = |a: &[Name], b: &[Name]| {
        a.is_empty() || b.is_empty() || a.iter().any(|queue| b.contains(queue))
    };
    full().any(|(one, a)| full().any(|(other, b)| one != other && meet(&a.queues, &b.queues)))
}

/// The first refusal, with all runners that report the same, and the names of those that report another.
fn why_refused(refusals: &[(&RunnerInfo, &Refused)]) -> String {
    let first @ Refused { file, error, .. } = refusals[0].1;
    let names = |is_alike: bool| {
        let fitting = refusals
            .iter()
            .filter(|(_, refused)| (*refused == first) == is_alike);
        let mut names: Vec<&str> = fitting.map(|(info, _)| info.name.as_str()).collect();
        names.dedup();
        names
    };
    let (alike, others) = (names(true), names(false));
    let others = if others.is_empty() {
        String::new()
    } else {
        format!("; another error on {}", runners(&others))
    };
    format!(
        "{file} does not load on {}: {error}{others}",
        runners(&alike)
    )
}

fn on_each(sides: &Sides) -> String {
    let side =
        |(version, names): (&String, &Vec<String>)| format!("{version} ({})", runners(names));
    some(&sides.iter().map(side).collect::<Vec<_>>())
}

fn subject(kinds: &[impl ToString]) -> String {
    format!(
        "{} {}",
        some(kinds),
        if kinds.len() == 1 { "is" } else { "are" }
    )
}

pub fn runners(names: &[impl ToString]) -> String {
    format!("{} {}", noun(names), some(names))
}

fn noun<T>(runners: &[T]) -> &'static str {
    if runners.len() == 1 {
        "runner"
    } else {
        "runners"
    }
}

/// The first items, and how many more there are.
pub fn some(items: &[impl ToString]) -> String {
    let first: Vec<String> = items
        .iter()
        .take(NAMED_MAX)
        .map(ToString::to_string)
        .collect();
    match items.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::report::ReleaseReport;
    use crate::samples::{name, runner_on};

    fn report(runner: &mut LiveRunner) -> &mut Report {
        runner.report.as_mut().expect("a report")
    }

    #[test]
    fn each_difference_has_its_sort() {
        let sorts = |version, change: fn(&mut LiveRunner)| {
            let mut live = [runner_on("a", "1+m"), runner_on("b", version)];
            live[0].info.queues = vec![name("orders")];
            change(&mut live[1]);
            differences(&live)
                .iter()
                .map(|one| one.what)
                .collect::<Vec<_>>()
        };
        let refuses = |it: &mut LiveRunner| {
            let kinds = it.info.kinds.clone();
            report(it).refused.push(Refused {
                file: "k.wasm".into(),
                kinds,
                error: "cut".into(),
            });
        };
        assert_eq!(sorts("1+m", |_| ()), []);
        assert_eq!(sorts("1+n", |_| ()), [What::Versions]);
        assert_eq!(sorts("1+m", refuses), [What::Refused]);
        assert_eq!(sorts("2+m", refuses), [What::Versions]);
        assert_eq!(sorts("2+m", |it| it.info.loading = true), []);
        assert_eq!(sorts("2+m", |it| it.info.share = Some(5)), [What::Intended]);
        assert_eq!(
            sorts("2+m", |it| it.info.queues = vec![name("staging")]),
            [What::Intended]
        );
        assert_eq!(sorts("1+m", |it| it.report = None), [What::Unknown]);
    }

    #[test]
    fn a_runner_that_is_behind_is_named_once_with_its_reason() {
        let mut live = [runner_on("a", "2+m"), runner_on("b", "1+m")];
        let current = Some(2);
        report(&mut live[0]).release = Some(ReleaseReport {
            serves: current,
            current,
            ..Default::default()
        });
        let next = Some((2, Progress::Failed("no memory".into())));
        report(&mut live[1]).release = Some(ReleaseReport {
            serves: Some(1),
            current,
            next,
            ..Default::default()
        });
        let messages: Vec<String> = differences(&live)
            .into_iter()
            .map(|one| one.message)
            .collect();
        let expected = "release 2 is current, but not all runners serve it: release 1 (runner b); b cannot load it: no memory";
        assert_eq!(messages, [expected]);
    }

    #[test]
    fn runners_on_another_or_an_unknown_version_are_named() {
        let old = LiveRunner {
            report: None,
            ..runner_on("d", "1+m")
        };
        let live = [
            runner_on("a", "1+m"),
            runner_on("b", "2+m"),
            runner_on("c", "2+m"),
            old,
        ];
        let lines = elsewhere(&live, &[(name("k"), "1+m".to_owned())].into());
        assert_eq!(
            lines,
            [
                "k is on 2+m on runners b, c",
                "k is on an unknown version on runner d"
            ]
        );
    }
}
