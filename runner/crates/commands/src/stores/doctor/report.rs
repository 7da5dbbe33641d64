//! The doctor's answer as text.

use hourhand_fleet::delay::ProblemCause;
use hourhand_monitor::verdict::FleetProblemCategory;
use hourhand_store::maintain::examination::DiagnosticValue;
use hourhand_store::maintain::finding::REPAIR;
use hourhand_store::{DoctorFinding, FindingSeverity};
use hourhand_util::units::rounded_size;

use super::DoctorReportOut;
use super::smoke::SmokeTestOut;
use crate::print::output::{StdoutPrinter, escape_line};
use crate::print::table::TextTable;

pub(super) fn print(out: &mut StdoutPrinter, report: &DoctorReportOut) {
    print_facts_and_findings(out, report);
    report.problems.print(out);
    if let Some(retrying) = report.problems.retrying.text() {
        out.line(&retrying);
    }
    if let Some(line) = summary_line(report) {
        out.line(&line);
    }
}

/// The last line, which counts problems and warnings. `None` if there are errors.
fn summary_line(report: &DoctorReportOut) -> Option<String> {
    let count_findings = |severity| {
        distinct_findings(report)
            .filter(|finding| finding.severity == severity)
            .count()
    };
    if count_findings(FindingSeverity::Error) > 0 {
        return None;
    }

    let problems = &report.problems.problems;
    let problem_count = problems
        .iter()
        .filter(|problem| problem.state != FleetProblemCategory::Waiting)
        .count();
    let warning_count = count_findings(FindingSeverity::Warning);
    let has_lost_data = problems
        .iter()
        .any(|problem| problem.cause == ProblemCause::DataLost);

    let mut counts = Vec::new();
    for (count, noun) in [(problem_count, "problem"), (warning_count, "warning")] {
        if count > 0 {
            let plural = if count == 1 { "" } else { "s" };
            counts.push(format!("{count} {noun}{plural}"));
        }
    }
    let counts = counts.join(", ");

    Some(if counts.is_empty() {
        "nothing is wrong".to_owned()
    } else if has_lost_data {
        counts
    } else if problem_count > 0 {
        format!("{counts}; nothing is wrong with the data")
    } else {
        format!("nothing is wrong with the data; {counts}")
    })
}

/// The findings that the list of problems doesn't have too.
fn distinct_findings(report: &DoctorReportOut) -> impl Iterator<Item = &DoctorFinding> {
    report
        .items
        .iter()
        .filter(|finding| finding.check != super::unserved::CHECK)
}

/// Prints all but the problems and the last line, which need a store that was checked.
pub(super) fn print_facts_and_findings(out: &mut StdoutPrinter, report: &DoctorReportOut) {
    if !report.server.0.is_empty() {
        let mut table = TextTable::new(&["fact", "value"]);
        for (name, value) in &report.server.0 {
            let (name, value) = format_fact(name, value);
            table.add_row([name, value]);
        }
        table.print(out, "");
        out.line("");
    }

    if !report.databases.is_empty() {
        let mut table = TextTable::new(&["database", "url", "tls", "works up to"]);
        for checked in &report.databases {
            let access = match checked.access {
                Some(access) => access.as_str(),
                None if checked.url.is_some() => "nothing",
                None => "",
            };
            table.add_row([
                checked.database.as_str(),
                checked.url.as_deref().unwrap_or_default(),
                checked.tls.unwrap_or_default(),
                access,
            ]);
        }
        table.print(out, "");
        out.line("");
    }

    if let Some(smoke) = &report.smoke {
        out.line(&smoke_line(smoke));
    }
    for finding in distinct_findings(report) {
        print_finding(out, finding);
    }
}

fn print_finding(out: &mut StdoutPrinter, finding: &DoctorFinding) {
    let DoctorFinding {
        check,
        severity,
        place,
        message,
        fix,
        repaired,
    } = finding;
    let prefix = if *severity == FindingSeverity::Warning {
        "warning: "
    } else {
        ""
    };
    let repair = repaired
        .as_ref()
        .map(|repair| format!(" ({})", escape_line(repair)))
        .unwrap_or_default();
    out.line(&format!(
        "{prefix}{check}: {}: {}{repair}",
        escape_line(place),
        escape_line(message)
    ));

    // Skips the fix if it is the common repair hint, which is printed once, or if the message already contains it.
    if let Some(fix) = fix
        && fix != REPAIR
        && !message.contains(fix.as_str())
    {
        out.line(&format!("  fix: {}", escape_line(fix)));
    }
}

/// Formats a fact as label and value. The unit moves from the name to the value.
fn format_fact(name: &str, value: &DiagnosticValue) -> (String, String) {
    let unit = ["_bytes", "_ms", "_s"]
        .into_iter()
        .find(|unit| name.ends_with(unit));
    let text = match (value, unit) {
        (DiagnosticValue::Text(text), _) if text.is_empty() => "none".to_owned(),
        (DiagnosticValue::Text(text), _) => text.clone(),
        (DiagnosticValue::Number(bytes), Some("_bytes")) => rounded_size(*bytes),
        (DiagnosticValue::Number(number), Some("_s")) => format!("{number} s"),
        (DiagnosticValue::Number(number), _) => number.to_string(),
        (DiagnosticValue::Decimal(number), Some("_ms")) => format!("{number:.3} ms"),
        (DiagnosticValue::Decimal(number), _) => format!("{number:.1}"),
    };

    let name = name.strip_suffix(unit.unwrap_or_default()).unwrap_or(name);
    (name.replace('_', " "), text)
}

fn smoke_line(smoke: &SmokeTestOut) -> String {
    let ms = |ms: Option<f64>| ms.map_or_else(|| "?".to_owned(), |ms| format!("{ms:.1}"));
    let on_runner = smoke
        .runner
        .as_ref()
        .map(|runner| format!(" on {}", escape_line(runner)))
        .unwrap_or_default();
    format!(
        "smoke: a job of kind {} {}{on_runner}: {} ms late, ran for {} ms, settled {} ms after its due time; {} ms in all",
        smoke.kind,
        smoke.state.map_or("has not ended", |state| state.as_str()),
        ms(smoke.lateness_ms),
        ms(smoke.duration_ms),
        ms(smoke.settled_ms),
        ms(Some(smoke.total_ms))
    )
}

#[cfg(test)]
mod tests {
    use hourhand_store::maintain::examination::DiagnosticValues;

    use super::*;
    use crate::print::output::tests::captured;

    fn rendered(items: Vec<DoctorFinding>, server: DiagnosticValues) -> String {
        let (mut out, captured) = captured(false, None);
        print(
            &mut out,
            &DoctorReportOut {
                problems: Default::default(),
                items,
                cursor: None,
                server,
                databases: Vec::new(),
                smoke: None,
            },
        );
        out.flush();
        captured.text()
    }

    #[test]
    fn a_finding_and_its_fix_take_one_line_each() {
        let finding = |place: &str, repaired: Option<&str>| {
            let repaired = repaired.map(str::to_owned);
            DoctorFinding::new(
                "lost-job",
                place.to_owned(),
                "it is in no index".to_owned(),
                repaired,
            )
            .expect("a check")
        };
        let warning = DoctorFinding::around(
            "clock",
            FindingSeverity::Warning,
            "there",
            "it is late",
            "wind it",
        );
        let items = vec![
            finding("job a\nb of queue q", None),
            finding("job c", Some("put back")),
            warning.clone(),
        ];
        assert_eq!(
            rendered(items, DiagnosticValues::default()),
            "lost-job: job a\\nb of queue q: it is in no index\nlost-job: job c: it is in no index (put back)\n\
             warning: clock: there: it is late\n  fix: wind it\n"
        );
        assert_eq!(
            rendered(Vec::new(), DiagnosticValues::default()),
            "nothing is wrong\n"
        );
        let text = rendered(vec![warning], DiagnosticValues::default());
        assert!(
            text.ends_with("\nnothing is wrong with the data; 1 warning\n"),
            "{text}"
        );
    }

    #[test]
    fn facts_have_their_units() {
        let facts = vec![
            ("version", DiagnosticValue::Text("7.0".to_owned())),
            ("snapshots", DiagnosticValue::Text(String::new())),
            ("keys", DiagnosticValue::Number(7)),
            ("file_bytes", DiagnosticValue::Number(3 << 19)),
            ("log_bytes", DiagnosticValue::Number(0)),
            ("up_s", DiagnosticValue::Number(9)),
            ("claim_max_ms", DiagnosticValue::Decimal(0.25)),
        ];
        let text = rendered(Vec::new(), DiagnosticValues(facts));
        let lines: Vec<Vec<&str>> = text
            .lines()
            .map(|l| {
                l.split("  ")
                    .filter(|w| !w.is_empty())
                    .map(str::trim)
                    .collect()
            })
            .collect();
        assert_eq!(
            lines[1..8],
            [
                ["version", "7.0"],
                ["snapshots", "none"],
                ["keys", "7"],
                ["file", "1.5 MiB"],
                ["log", "0 B"],
                ["up", "9 s"],
                ["claim max", "0.250 ms"]
            ]
        );
    }
}
