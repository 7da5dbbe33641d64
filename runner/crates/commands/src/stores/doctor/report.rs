//! The doctor's answer as text.

use hourhand_fleet::delay::Delay;
use hourhand_monitor::verdict::State;
use hourhand_store::maintain::examination::Value;
use hourhand_store::maintain::finding::REPAIR;
use hourhand_store::{Finding, Severity};
use hourhand_util::units::rounded_size;

use super::DoctorOut;
use super::smoke::SmokeOut;
use crate::print::output::{Out, plain};
use crate::print::table::Table;

pub(super) fn print(out: &mut Out, report: &DoctorOut) {
    print_found(out, report);
    report.problems.print(out);
    if let Some(retrying) = report.problems.retrying.text() {
        out.line(&retrying);
    }
    if let Some(line) = summary_line(report) {
        out.line(&line);
    }
}

/// The last line, which counts problems and warnings. `None` if there are errors.
fn summary_line(report: &DoctorOut) -> Option<String> {
    let count_findings = |severity| {
        findings(report)
            .filter(|finding| finding.severity == severity)
            .count()
    };
    if count_findings(Severity::Error) > 0 {
        return None;
    }

    let problems = &report.problems.problems;
    let problem_count = problems
        .iter()
        .filter(|problem| problem.state != State::Waiting)
        .count();
    let warning_count = count_findings(Severity::Warning);
    let has_lost_data = problems
        .iter()
        .any(|problem| problem.cause == Delay::DataLost);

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
fn findings(report: &DoctorOut) -> impl Iterator<Item = &Finding> {
    report
        .items
        .iter()
        .filter(|finding| finding.check != super::unserved::CHECK)
}

/// Prints all but the problems and the last line, which need a store that was checked.
pub(super) fn print_found(out: &mut Out, report: &DoctorOut) {
    if !report.server.0.is_empty() {
        let mut table = Table::new(&["fact", "value"]);
        for (name, value) in &report.server.0 {
            let (name, value) = shown(name, value);
            table.row([name, value]);
        }
        table.print(out, "");
        out.line("");
    }

    if !report.databases.is_empty() {
        let mut table = Table::new(&["database", "url", "tls", "works up to"]);
        for checked in &report.databases {
            let access = match checked.access {
                Some(access) => access.as_str(),
                None if checked.url.is_some() => "nothing",
                None => "",
            };
            table.row([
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
    for finding in findings(report) {
        print_finding(out, finding);
    }
}

fn print_finding(out: &mut Out, finding: &Finding) {
    let Finding {
        check,
        severity,
        place,
        message,
        fix,
        repaired,
    } = finding;
    let prefix = if *severity == Severity::Warning {
        "warning: "
    } else {
        ""
    };
    let repair = repaired
        .as_ref()
        .map(|repair| format!(" ({})", plain(repair)))
        .unwrap_or_default();
    out.line(&format!(
        "{prefix}{check}: {}: {}{repair}",
        plain(place),
        plain(message)
    ));

    // Skips the fix if it is the common repair hint, which is printed once, or if the message already contains it.
    if let Some(fix) = fix
        && fix != REPAIR
        && !message.contains(fix.as_str())
    {
        out.line(&format!("  fix: {}", plain(fix)));
    }
}

/// Formats a fact as label and value. The unit moves from the name to the value.
fn shown(name: &str, value: &Value) -> (String, String) {
    let unit = ["_bytes", "_ms", "_s"]
        .into_iter()
        .find(|unit| name.ends_with(unit));
    let text = match (value, unit) {
        (Value::Text(text), _) if text.is_empty() => "none".to_owned(),
        (Value::Text(text), _) => text.clone(),
        (Value::Number(bytes), Some("_bytes")) => rounded_size(*bytes),
        (Value::Number(number), Some("_s")) => format!("{number} s"),
        (Value::Number(number), _) => number.to_string(),
        (Value::Decimal(number), Some("_ms")) => format!("{number:.3} ms"),
        (Value::Decimal(number), _) => format!("{number:.1}"),
    };

    let name = name.strip_suffix(unit.unwrap_or_default()).unwrap_or(name);
    (name.replace('_', " "), text)
}

fn smoke_line(smoke: &SmokeOut) -> String {
    let ms = |ms: Option<f64>| ms.map_or_else(|| "?".to_owned(), |ms| format!("{ms:.1}"));
    let on_runner = smoke
        .runner
        .as_ref()
        .map(|runner| format!(" on {}", plain(runner)))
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
    use hourhand_store::maintain::examination::Facts;

    use super::*;
    use crate::print::output::tests::captured;

    fn said(items: Vec<Finding>, server: Facts) -> String {
        let (mut out, captured) = captured(false, None);
        print(
            &mut out,
            &DoctorOut {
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
    fn a_finding_is_a_line_whatever_it_holds_and_its_fix_another() {
        let finding = |place: &str, repaired: Option<&str>| {
            let repaired = repaired.map(str::to_owned);
            Finding::new(
                "lost-job",
                place.to_owned(),
                "it is in no index".to_owned(),
                repaired,
            )
            .expect("a check")
        };
        let warning = Finding::around("clock", Severity::Warning, "there", "it is late", "wind it");
        let items = vec![
            finding("job a\nb of queue q", None),
            finding("job c", Some("put back")),
            warning.clone(),
        ];
        assert_eq!(
            said(items, Facts::default()),
            "lost-job: job a\\nb of queue q: it is in no index\nlost-job: job c: it is in no index (put back)\n\
             warning: clock: there: it is late\n  fix: wind it\n"
        );
        assert_eq!(said(Vec::new(), Facts::default()), "nothing is wrong\n");
        let text = said(vec![warning], Facts::default());
        assert!(
            text.ends_with("\nnothing is wrong with the data; 1 warning\n"),
            "{text}"
        );
    }

    #[test]
    fn facts_have_their_units() {
        let facts = vec![
            ("version", Value::Text("7.0".to_owned())),
            ("snapshots", Value::Text(String::new())),
            ("keys", Value::Number(7)),
            ("file_bytes", Value::Number(3 << 19)),
            ("log_bytes", Value::Number(0)),
            ("up_s", Value::Number(9)),
            ("claim_max_ms", Value::Decimal(0.25)),
        ];
        let text = said(Vec::new(), Facts(facts));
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
