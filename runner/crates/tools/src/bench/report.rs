//! Prints the benchmark's report: the figures, and the machine, store and settings that they depend on.

use hourhand_commands::print::output::StdoutPrinter;
use hourhand_commands::print::table::TextTable;
use hourhand_sqlite::Durability;
use hourhand_store::maintain::examination::{self, DiagnosticValues};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::budget::{self, BenchmarkTargetVerdict, BenchmarkedStoreBackend};
use super::figures::{self, BenchmarkFigureStats, BenchmarkPartSummary, rounded_json_number};
use super::machine::MachineInfoOut;
use super::plan::BenchmarkPlan;

/// The warning under the figures of a debug build.
pub(crate) const DEBUG_BUILD_WARNING: &str =
    "this is a debug build: its figures say nothing of a release build";
/// The properties of a store that affect the figures.
const STORE_FACTS: [&str; 10] = [
    "version",
    "persistence",
    "appendfsync",
    "aof_rewrite_percentage",
    "aof_rewrite_min_bytes",
    "snapshots",
    "durability",
    "journal",
    "file_system",
    "round_trip_median_ms",
];

/// The settings of the run.
#[derive(Debug, Clone, Serialize)]
pub(super) struct BenchmarkSettingsOut {
    seed: u64,
    jobs: usize,
    backlog: usize,
    rounds: u32,
    seconds: Option<u32>,
    payload_bytes: usize,
    concurrency: u32,
    kind: String,
    handler: String,
    handler_file: Option<String>,
    module_bytes: usize,
}

impl BenchmarkSettingsOut {
    pub(super) fn new(plan: &BenchmarkPlan, concurrency: u32) -> Self {
        let handler = &plan.handler;
        Self {
            seed: plan.seed,
            jobs: plan.jobs,
            backlog: plan.backlog,
            rounds: plan.rounds,
            seconds: plan.seconds,
            payload_bytes: plan.payload_bytes(),
            concurrency,
            kind: handler.kind.to_string(),
            handler: handler.hash.clone(),
            handler_file: (!handler.is_built_in).then(|| format!("{}.wasm", handler.stem)),
            module_bytes: handler.module.len(),
        }
    }
}

/// Prints the report.
pub(super) fn print(
    out: &mut StdoutPrinter,
    settings: &BenchmarkSettingsOut,
    facts: &DiagnosticValues,
    measurements: &[BenchmarkPartSummary],
    with_budget: bool,
) {
    let machine = MachineInfoOut::read(settings.concurrency);
    let verdicts =
        with_budget.then(|| budget::compare_with_budget(measurements, store_type(facts)));

    if out.is_json() {
        out.json_line(&BenchmarkReportOut {
            settings,
            machine: &machine,
            store_facts: facts,
            measurements,
            verdicts: verdicts.as_deref(),
        });
        return;
    }

    environment_table(settings, &machine, facts).print(out, "");
    out.line("");
    figures_table(measurements).print(out, "");

    if let Some(verdicts) = verdicts {
        out.line("");
        budget_table(&verdicts).print(out, "the budget has nothing about these parts");
    }
    if machine.build == "debug" {
        out.line("");
        out.line(DEBUG_BUILD_WARNING);
    }
}

/// The whole report as JSON, with one object for each part.
struct BenchmarkReportOut<'a> {
    settings: &'a BenchmarkSettingsOut,
    machine: &'a MachineInfoOut,
    store_facts: &'a DiagnosticValues,
    measurements: &'a [BenchmarkPartSummary],
    verdicts: Option<&'a [BenchmarkTargetVerdict]>,
}

impl Serialize for BenchmarkReportOut<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("settings", self.settings)?;
        map.serialize_entry("machine", self.machine)?;
        map.serialize_entry("store", self.store_facts)?;
        for measurement in self.measurements {
            map.serialize_entry(measurement.part.name(), measurement)?;
        }
        if let Some(verdicts) = self.verdicts {
            map.serialize_entry("budget", verdicts)?;
        }
        map.end()
    }
}

/// Serialises the medians by name, then the minimums, the maximums and the number of samples.
impl Serialize for BenchmarkPartSummary {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for figure in &self.figures {
            map.serialize_entry(figure.name, &rounded_json_number(figure.median))?;
        }

        let by_name = |select| FigureValuesByName {
            figures: &self.figures,
            select,
        };
        map.serialize_entry("min", &by_name(|figure| figure.min))?;
        map.serialize_entry("max", &by_name(|figure| figure.max))?;
        map.serialize_entry("samples", &self.samples)?;
        map.end()
    }
}

/// Serialises one statistic of each figure, keyed by the figure's name.
struct FigureValuesByName<'a> {
    figures: &'a [BenchmarkFigureStats],
    select: fn(&BenchmarkFigureStats) -> f64,
}

impl Serialize for FigureValuesByName<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entry = |figure: &BenchmarkFigureStats| {
            (figure.name, rounded_json_number((self.select)(figure)))
        };
        serializer.collect_map(self.figures.iter().map(entry))
    }
}

fn figures_table(measurements: &[BenchmarkPartSummary]) -> TextTable {
    let mut table = TextTable::new(&["part", "figure", "median", "min", "max"]);
    for measurement in measurements {
        for figure in &measurement.figures {
            let with_unit = |value| figures::format_figure(figure.name, value);
            table.add_row([
                measurement.part.name().to_owned(),
                figures::figure_label(figure.name),
                with_unit(figure.median),
                with_unit(figure.min),
                with_unit(figure.max),
            ]);
        }
    }
    table
}

/// The table of the machine, store and settings that the figures depend on.
fn environment_table(
    settings: &BenchmarkSettingsOut,
    machine: &MachineInfoOut,
    facts: &DiagnosticValues,
) -> TextTable {
    let object_entries = |value: Value| match value {
        Value::Object(entries) => entries.into_iter().collect::<Vec<_>>(),
        _ => Vec::new(),
    };
    let mut entries = object_entries(json!(machine));
    for name in STORE_FACTS {
        if let Some(fact) = facts.get(name) {
            entries.push((format!("store_{name}"), json!(fact)));
        }
    }
    entries.extend(object_entries(json!(settings)));

    let mut table = TextTable::new(&["measured with", ""]);
    for (name, value) in entries {
        let text = match value {
            Value::Null => continue,
            Value::Bool(true) => "on".to_owned(),
            Value::Bool(false) => "off".to_owned(),
            Value::String(text) if text.is_empty() => "none".to_owned(),
            Value::String(text) => text,
            // No thousands separators, so that the seed can be passed to `--seed`.
            Value::Number(number) if name == "seed" => number.to_string(),
            Value::Number(number) => {
                figures::format_figure(&name, number.as_f64().unwrap_or_default())
            }
            other => other.to_string(),
        };
        table.add_row([figures::figure_label(&name), text]);
    }
    table
}

fn budget_table(verdicts: &[BenchmarkTargetVerdict]) -> TextTable {
    let mut table = TextTable::new(&["part", "figure", "seen", "must", "aim", "verdict"]);
    for line in verdicts {
        let format_bound = |value: f64| {
            format!(
                "{} {}",
                line.sign,
                figures::format_figure(line.figure, value)
            )
        };
        let verdict = match (line.verdict, line.aim_reached) {
            ("ok", Some(true)) => "ok, as aimed for",
            (verdict, _) => verdict,
        };
        table.add_row([
            line.part.to_owned(),
            figures::figure_label(line.figure),
            figures::format_figure(line.figure, line.seen),
            format_bound(line.must),
            line.aim.map_or_else(String::new, format_bound),
            verdict.to_owned(),
        ]);
    }
    table
}

/// The type of the store. Only an embedded store reports a durability.
fn store_type(facts: &DiagnosticValues) -> BenchmarkedStoreBackend {
    match facts.get("durability") {
        Some(examination::DiagnosticValue::Text(text)) => {
            BenchmarkedStoreBackend::Sqlite(text.parse::<Durability>().unwrap_or_default())
        }
        _ => BenchmarkedStoreBackend::Redis,
    }
}
