//! Prints the benchmark's report: the figures, and the machine, store and settings that they depend on.

use hourhand_commands::print::output::Out;
use hourhand_commands::print::table::Table;
use hourhand_sqlite::Durability;
use hourhand_store::maintain::examination::{self, Facts};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::budget::{self, Judged, On};
use super::figures::{self, Measurement, Row, number};
use super::machine::MachineOut;
use super::plan::Plan;

/// The warning under the figures of a debug build.
pub(crate) const DEBUG_BUILD: &str =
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
pub(super) struct Settings {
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

impl Settings {
    pub(super) fn new(plan: &Plan, concurrency: u32) -> Self {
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
            handler_file: (!handler.built_in).then(|| format!("{}.wasm", handler.stem)),
            module_bytes: handler.module.len(),
        }
    }
}

/// Prints the report.
pub(super) fn print(
    out: &mut Out,
    settings: &Settings,
    facts: &Facts,
    measurements: &[Measurement],
    with_budget: bool,
) {
    let machine = MachineOut::read(settings.concurrency);
    let verdicts = with_budget.then(|| budget::judge(measurements, store_of(facts)));

    if out.json() {
        out.value(&Answer {
            settings,
            machine: &machine,
            facts,
            measured: measurements,
            judged: verdicts.as_deref(),
        });
        return;
    }

    facts_table(settings, &machine, facts).print(out, "");
    out.line("");
    figures_table(measurements).print(out, "");

    if let Some(verdicts) = verdicts {
        out.line("");
        budget_table(&verdicts).print(out, "the budget has nothing about these parts");
    }
    if machine.build == "debug" {
        out.line("");
        out.line(DEBUG_BUILD);
    }
}

/// The whole report as JSON, with one object for each part.
struct Answer<'a> {
    settings: &'a Settings,
    machine: &'a MachineOut,
    facts: &'a Facts,
    measured: &'a [Measurement],
    judged: Option<&'a [Judged]>,
}

impl Serialize for Answer<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("settings", self.settings)?;
        map.serialize_entry("machine", self.machine)?;
        map.serialize_entry("store", self.facts)?;
        for measurement in self.measured {
            map.serialize_entry(measurement.part.name(), measurement)?;
        }
        if let Some(verdicts) = self.judged {
            map.serialize_entry("budget", verdicts)?;
        }
        map.end()
    }
}

/// Serialises the medians by name, then the minimums, the maximums and the number of samples.
impl Serialize for Measurement {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for figure in &self.rows {
            map.serialize_entry(figure.name, &number(figure.median))?;
        }

        let by_name = |select| Named {
            figures: &self.rows,
            select,
        };
        map.serialize_entry("min", &by_name(|figure| figure.min))?;
        map.serialize_entry("max", &by_name(|figure| figure.max))?;
        map.serialize_entry("samples", &self.samples)?;
        map.end()
    }
}

/// Serialises one statistic of each figure, keyed by the figure's name.
struct Named<'a> {
    figures: &'a [Row],
    select: fn(&Row) -> f64,
}

impl Serialize for Named<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entry = |figure: &Row| (figure.name, number((self.select)(figure)));
        serializer.collect_map(self.figures.iter().map(entry))
    }
}

fn figures_table(measurements: &[Measurement]) -> Table {
    let mut table = Table::new(&["part", "figure", "median", "min", "max"]);
    for measurement in measurements {
        for figure in &measurement.rows {
            let with_unit = |value| figures::shown(figure.name, value);
            table.row([
                measurement.part.name().to_owned(),
                figures::words(figure.name),
                with_unit(figure.median),
                with_unit(figure.min),
                with_unit(figure.max),
            ]);
        }
    }
    table
}

/// The table of the machine, store and settings that the figures depend on.
fn facts_table(settings: &Settings, machine: &MachineOut, facts: &Facts) -> Table {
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

    let mut table = Table::new(&["measured with", ""]);
    for (name, value) in entries {
        let text = match value {
            Value::Null => continue,
            Value::Bool(true) => "on".to_owned(),
            Value::Bool(false) => "off".to_owned(),
            Value::String(text) if text.is_empty() => "none".to_owned(),
            Value::String(text) => text,
            // No thousands separators, so that the seed can be passed to `--seed`.
            Value::Number(number) if name == "seed" => number.to_string(),
            Value::Number(number) => figures::shown(&name, number.as_f64().unwrap_or_default()),
            other => other.to_string(),
        };
        table.row([figures::words(&name), text]);
    }
    table
}

fn budget_table(verdicts: &[Judged]) -> Table {
    let mut table = Table::new(&["part", "figure", "seen", "must", "aim", "verdict"]);
    for line in verdicts {
        let format_bound =
            |value: f64| format!("{} {}", line.sign, figures::shown(line.figure, value));
        let verdict = match (line.verdict, line.aim_reached) {
            ("ok", Some(true)) => "ok, as aimed for",
            (verdict, _) => verdict,
        };
        table.row([
            line.part.to_owned(),
            figures::words(line.figure),
            figures::shown(line.figure, line.seen),
            format_bound(line.must),
            line.aim.map_or_else(String::new, format_bound),
            verdict.to_owned(),
        ]);
    }
    table
}

/// The type of the store. Only an embedded store reports a durability.
fn store_of(facts: &Facts) -> On {
    match facts.get("durability") {
        Some(examination::Value::Text(text)) => {
            On::Sqlite(text.parse::<Durability>().unwrap_or_default())
        }
        _ => On::Redis,
    }
}
