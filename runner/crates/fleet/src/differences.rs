//! Where the live runners differ in what they serve. Commands, the API, the dashboard, metrics and alerts all ask
//! [`find_version_differences`].

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_core::spelled;
use hourhand_store::RunnerInfo;
use hourhand_util::schema;
use schemars::JsonSchema;
use serde::Serialize;

use crate::report::{LiveRunner, RejectedHandlerFile, ReleaseLoadProgress, RunnerReport};

/// The maximum number of kinds, versions or runners in one list of a message.
const LISTED_ITEMS_MAX: usize = 5;
/// In place of the version of a runner that reports none.
const UNKNOWN_VERSION: &str = "unknown";

spelled! {
    /// The sorts of difference.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum VersionDifferenceType: Serialize {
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
#[schemars(rename = "Difference")]
pub struct VersionDifference {
    /// The sort of difference.
    #[schemars(with = "String", extend("enum" = VersionDifferenceType::ALL))]
    pub what: VersionDifferenceType,
    /// Empty for `release` and `unknown`.
    #[schemars(with = "Vec<schema::NameSchema>")]
    pub kinds: Vec<Name>,
    /// The names of runners, by what they serve: a version, `release N`, `a part of release N`, `no release` or `unknown`.
    pub runners: RunnerNamesByVersion,
    /// Why a runner does not serve what it should.
    pub reason: Option<String>,
    /// The difference in one sentence.
    pub message: String,
}

/// The names of runners, by what they serve.
pub type RunnerNamesByVersion = BTreeMap<String, Vec<String>>;

impl VersionDifference {
    /// Whether an operator should end it, unless an update is under way.
    pub fn is_fault(&self) -> bool {
        !matches!(
            self.what,
            VersionDifferenceType::Intended | VersionDifferenceType::Unknown
        )
    }

    fn new(
        what: VersionDifferenceType,
        kinds: Vec<Name>,
        runners: RunnerNamesByVersion,
        reason: Option<String>,
        text: String,
    ) -> Self {
        let message = match &reason {
            Some(reason) => format!("{text}; {reason}"),
            None => text,
        };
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
struct RunnerInfoAndReport<'a> {
    info: &'a RunnerInfo,
    report: &'a RunnerReport,
}

/// How the runners differ on one kind. Kinds with equal mismatches share a [`VersionDifference`].
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct KindVersionMismatch {
    what: VersionDifferenceType,
    runners: RunnerNamesByVersion,
    reason: Option<String>,
}

impl KindVersionMismatch {
    /// Compares the runners that serve a kind, each given with its version. `refusal` describes the
    /// kind's files that don't load.
    fn detect(serving: &[(&str, &RunnerInfo)], refusal: Option<String>) -> Option<Self> {
        let (first_version, _) = serving[0];
        let has_one_version = serving.iter().all(|(version, _)| *version == first_version);
        let what = match (has_one_version, &refusal) {
            (true, None) => return None,
            (true, Some(_)) => VersionDifferenceType::Refused,
            (false, None) if !jobs_are_split(serving) => VersionDifferenceType::Intended,
            (false, _) => VersionDifferenceType::Versions,
        };

        let mut runners = RunnerNamesByVersion::new();
        for &(version, info) in serving {
            let names = runners.entry(version.to_owned()).or_default();
            names.push(info.name.clone());
        }
        Some(Self {
            what,
            runners,
            reason: refusal,
        })
    }

    fn into_difference(self, kinds: Vec<Name>) -> VersionDifference {
        let state = match self.what {
            VersionDifferenceType::Refused => "still on an earlier version",
            VersionDifferenceType::Intended => {
                "on different versions, on runners with --share or with separate queues"
            }
            _ => "on different versions",
        };

        let text = format!(
            "{} {state}: {}",
            kinds_with_verb(&kinds),
            list_versions_with_runners(&self.runners)
        );
        VersionDifference::new(self.what, kinds, self.runners, self.reason, text)
    }
}

/// Where these runners differ, faults first. Those that still load their first handlers don't count.
pub fn find_version_differences(live: &[LiveRunner]) -> Vec<VersionDifference> {
    let current_release = live
        .iter()
        .filter_map(|runner| runner.report.as_ref()?.release.as_ref()?.current)
        .max();
    let is_behind = |report: &RunnerReport| {
        report
            .release
            .as_ref()
            .is_some_and(|release| release.serves < current_release)
    };

    let mut up_to_date = Vec::new();
    let mut behind = Vec::new();
    let mut without_report = Vec::new();
    for LiveRunner { info, report, .. } in live {
        if info.loading {
            continue;
        }
        match report {
            Some(report) if is_behind(report) => behind.push(RunnerInfoAndReport { info, report }),
            Some(report) => up_to_date.push(RunnerInfoAndReport { info, report }),
            None => without_report.push(info.name.clone()),
        }
    }

    // The release explains all other differences of a runner that is behind.
    let mut found = kind_differences(&up_to_date);
    if let Some(current_release) = current_release
        && !behind.is_empty()
    {
        found.push(release_difference(&behind, current_release));
    }
    if !without_report.is_empty() {
        found.push(unknown_versions_difference(without_report));
    }

    found.sort_by(|a, b| (a.what, &a.kinds).cmp(&(b.what, &b.kinds)));
    found
}

fn unknown_versions_difference(runner_names: Vec<String>) -> VersionDifference {
    let text = format!(
        "the versions on {} are unknown, because the report can't be read",
        list_runners(&runner_names)
    );
    let by_version = RunnerNamesByVersion::from([(UNKNOWN_VERSION.into(), runner_names)]);
    VersionDifference::new(
        VersionDifferenceType::Unknown,
        Vec::new(),
        by_version,
        None,
        text,
    )
}

/// The runners that serve each kind, by version.
pub fn runners_by_kind(live: &[LiveRunner]) -> BTreeMap<&Name, RunnerNamesByVersion> {
    let mut kinds: BTreeMap<&Name, RunnerNamesByVersion> = BTreeMap::new();
    for LiveRunner { info, report, .. } in live {
        for kind in &info.kinds {
            let serving = report.as_ref().and_then(|report| report.versions.get(kind));
            let version = serving.map_or(UNKNOWN_VERSION, |serving| &serving.version);

            let by_version = kinds.entry(kind).or_default();
            let names = by_version.entry(version.to_owned()).or_default();
            names.push(info.name.clone());
        }
    }
    kinds
}

/// Lines that name the runners which serve one of these kinds on another version than the given one, or on an unknown one.
pub fn describe_other_versions(
    live: &[LiveRunner],
    versions: &BTreeMap<Name, String>,
) -> Vec<String> {
    // The kinds, by version and the names of its runners.
    let mut groups: BTreeMap<(String, Vec<String>), Vec<&Name>> = BTreeMap::new();
    for (kind, by_version) in runners_by_kind(live) {
        let Some(wanted) = versions.get(kind) else {
            continue;
        };
        for (version, names) in by_version {
            if version != *wanted {
                groups.entry((version, names)).or_default().push(kind);
            }
        }
    }

    let mut lines = Vec::new();
    for ((version, names), kinds) in groups {
        let version = if version == UNKNOWN_VERSION {
            "an unknown version"
        } else {
            &version
        };
        // No runner is left out: the operator must go to each.
        lines.push(format!(
            "{} on {version} on {} {}",
            kinds_with_verb(&kinds),
            runner_noun(&names),
            names.join(", ")
        ));
    }
    lines
}

/// The difference of the runners that don't serve the `current` release.
fn release_difference(behind: &[RunnerInfoAndReport<'_>], current: u64) -> VersionDifference {
    let mut by_release = RunnerNamesByVersion::new();
    let mut reason = None;

    for RunnerInfoAndReport { info, report } in behind {
        let Some(release) = &report.release else {
            continue;
        };
        let serves = match (release.serves, release.part) {
            (Some(number), _) => format!("release {number}"),
            (None, Some(number)) => format!("a part of release {number}"),
            (None, None) => "no release".to_owned(),
        };
        by_release
            .entry(serves)
            .or_default()
            .push(info.name.clone());

        if let Some((number, ReleaseLoadProgress::Failed(error))) = &release.next
            && *number == current
        {
            reason.get_or_insert_with(|| format!("{} cannot load it: {error}", info.name));
        }
    }

    let text = format!(
        "release {current} is current, but not all runners serve it: {}",
        list_versions_with_runners(&by_release)
    );
    VersionDifference::new(
        VersionDifferenceType::Release,
        Vec::new(),
        by_release,
        reason,
        text,
    )
}

/// The differences of kinds that run on several versions, or have a file that doesn't load.
fn kind_differences(reporting: &[RunnerInfoAndReport<'_>]) -> Vec<VersionDifference> {
    let mut versions: BTreeMap<&Name, Vec<(&str, &RunnerInfo)>> = BTreeMap::new();
    let mut refusals: BTreeMap<&Name, Vec<(&RunnerInfo, &RejectedHandlerFile)>> = BTreeMap::new();
    for RunnerInfoAndReport { info, report } in reporting {
        for (kind, serving) in &report.versions {
            versions
                .entry(kind)
                .or_default()
                .push((&serving.version, info));
        }
        for refused in &report.refused {
            for kind in &refused.kinds {
                refusals.entry(kind).or_default().push((info, refused));
            }
        }
    }

    let mut kinds_by_mismatch: BTreeMap<KindVersionMismatch, Vec<Name>> = BTreeMap::new();
    for (kind, serving) in versions {
        let refusal = refusals
            .get(kind)
            .map(|refusals| describe_refusals(refusals));
        if let Some(mismatch) = KindVersionMismatch::detect(&serving, refusal) {
            kinds_by_mismatch
                .entry(mismatch)
                .or_default()
                .push(kind.clone());
        }
    }

    kinds_by_mismatch
        .into_iter()
        .map(|(mismatch, kinds)| mismatch.into_difference(kinds))
        .collect()
}

/// Whether two runners without `--share` take the same jobs on different versions.
fn jobs_are_split(serving: &[(&str, &RunnerInfo)]) -> bool {
    let with_full_share = || serving.iter().filter(|(_, info)| info.share.is_none());
    // An empty list means all queues.
    let overlap = |a: &[Name], b: &[Name]| {
        a.is_empty() || b.is_empty() || a.iter().any(|queue| b.contains(queue))
    };

    with_full_share().any(|(version, runner)| {
        with_full_share().any(|(other_version, other)| {
            version != other_version && overlap(&runner.queues, &other.queues)
        })
    })
}

/// The first refusal, with all runners that report the same, and the names of those that report another.
fn describe_refusals(refusals: &[(&RunnerInfo, &RejectedHandlerFile)]) -> String {
    let (_, first) = refusals[0];
    let mut with_same_error = Vec::new();
    let mut with_other_error = Vec::new();
    for &(info, refused) in refusals {
        if refused == first {
            with_same_error.push(info.name.as_str());
        } else {
            with_other_error.push(info.name.as_str());
        }
    }
    with_same_error.dedup();
    with_other_error.dedup();

    let RejectedHandlerFile { file, error, .. } = first;
    let others = if with_other_error.is_empty() {
        String::new()
    } else {
        format!("; another error on {}", list_runners(&with_other_error))
    };
    format!(
        "{file} does not load on {}: {error}{others}",
        list_runners(&with_same_error)
    )
}

/// For example `1+m (runner a), 2+m (runners b, c)`.
fn list_versions_with_runners(by_version: &RunnerNamesByVersion) -> String {
    let items: Vec<String> = by_version
        .iter()
        .map(|(version, names)| format!("{version} ({})", list_runners(names)))
        .collect();
    list_first_few(&items)
}

/// For example `a is` or `a, b are`.
fn kinds_with_verb(kinds: &[impl ToString]) -> String {
    let verb = if kinds.len() == 1 { "is" } else { "are" };
    format!("{} {verb}", list_first_few(kinds))
}

/// For example `runner a` or `runners a, b`.
pub fn list_runners(names: &[impl ToString]) -> String {
    format!("{} {}", runner_noun(names), list_first_few(names))
}

fn runner_noun<T>(runners: &[T]) -> &'static str {
    if runners.len() == 1 {
        "runner"
    } else {
        "runners"
    }
}

/// The first items, and how many more there are.
pub fn list_first_few(items: &[impl ToString]) -> String {
    let first: Vec<String> = items
        .iter()
        .take(LISTED_ITEMS_MAX)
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
    use crate::report::ReportedReleaseProgress;
    use crate::samples::{name, runner_on};

    fn report(runner: &mut LiveRunner) -> &mut RunnerReport {
        runner.report.as_mut().expect("a report")
    }

    #[test]
    fn each_difference_has_its_sort() {
        let sorts = |version, change: fn(&mut LiveRunner)| {
            let mut live = [runner_on("a", "1+m"), runner_on("b", version)];
            live[0].info.queues = vec![name("orders")];
            change(&mut live[1]);
            find_version_differences(&live)
                .iter()
                .map(|difference| difference.what)
                .collect::<Vec<_>>()
        };
        let refuses = |runner: &mut LiveRunner| {
            let kinds = runner.info.kinds.clone();
            report(runner).refused.push(RejectedHandlerFile {
                file: "k.wasm".into(),
                kinds,
                error: "cut".into(),
            });
        };

        assert_eq!(sorts("1+m", |_| ()), []);
        assert_eq!(sorts("1+n", |_| ()), [VersionDifferenceType::Versions]);
        assert_eq!(sorts("1+m", refuses), [VersionDifferenceType::Refused]);
        assert_eq!(sorts("2+m", refuses), [VersionDifferenceType::Versions]);
        assert_eq!(sorts("2+m", |runner| runner.info.loading = true), []);
        assert_eq!(
            sorts("2+m", |runner| runner.info.share = Some(5)),
            [VersionDifferenceType::Intended]
        );
        assert_eq!(
            sorts("2+m", |runner| runner.info.queues = vec![name("staging")]),
            [VersionDifferenceType::Intended]
        );
        assert_eq!(
            sorts("1+m", |runner| runner.report = None),
            [VersionDifferenceType::Unknown]
        );
    }

    #[test]
    fn a_runner_that_is_behind_is_named_once_with_its_reason() {
        let mut live = [runner_on("a", "2+m"), runner_on("b", "1+m")];
        let current = Some(2);
        report(&mut live[0]).release = Some(ReportedReleaseProgress {
            serves: current,
            current,
            ..Default::default()
        });
        let next = Some((2, ReleaseLoadProgress::Failed("no memory".into())));
        report(&mut live[1]).release = Some(ReportedReleaseProgress {
            serves: Some(1),
            current,
            next,
            ..Default::default()
        });

        let messages: Vec<String> = find_version_differences(&live)
            .into_iter()
            .map(|difference| difference.message)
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

        let lines = describe_other_versions(&live, &[(name("k"), "1+m".to_owned())].into());
        assert_eq!(
            lines,
            [
                "k is on 2+m on runners b, c",
                "k is on an unknown version on runner d"
            ]
        );
    }
}
