//! `cron check`: reads a file of schedules as a runner does, and prints its errors and the warnings of `cron add`.

use std::path::PathBuf;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_handlers::schedule::{SCHEDULES_FILE, Schedule};
use hourhand_handlers::schedules_file::ParsedSchedulesFile;
use serde::Serialize;

use crate::context::CommandContext;
use crate::print::output::{StdoutPrinter, escape_line, print_note};
use crate::print::table::TextTable;

#[derive(Serialize)]
struct CronCheckOut<'a> {
    file: String,
    ok: bool,
    errors: Vec<String>,
    /// The schedules without an error.
    items: Vec<CheckedScheduleOut<'a>>,
}

#[derive(Serialize)]
struct CheckedScheduleOut<'a> {
    name: &'a Name,
    kind: &'a Name,
    cron: &'a str,
    tz: &'a str,
    words: String,
    next_local: Option<String>,
    warnings: Vec<String>,
}

impl<'a> CheckedScheduleOut<'a> {
    fn new(name: &'a Name, schedule: &'a Schedule, now_ms: u64) -> Result<Self, ActionError> {
        let Schedule { kind, cron, tz, .. } = schedule;
        let times = super::schedule_times(schedule)?;
        let first_ms = schedule.first_slot_ms(&times, now_ms);

        let mut warnings = schedule.warnings(now_ms);
        let next_local = match first_ms {
            Ok(ms) => Some(times.format_local(ms)),
            Err(error) => {
                warnings.push(error.to_string());
                None
            }
        };

        Ok(Self {
            name,
            kind,
            cron,
            tz,
            words: times.describe(),
            next_local,
            warnings,
        })
    }
}

/// Checks the file. If a runner would reject a part of it, the exit code is that of invalid input.
pub(super) fn run(
    context: &mut CommandContext,
    file: Option<PathBuf>,
) -> Result<ExitCode, ActionError> {
    let path = match file {
        Some(file) => file,
        None => {
            let handlers_dir =
                hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?.handlers;
            handlers_dir.join(SCHEDULES_FILE)
        }
    };
    let parsed = ParsedSchedulesFile::read(&path);
    let file = path.display().to_string();
    let now_ms = clock::wall_ms();

    let mut errors: Vec<_> = parsed
        .errors
        .iter()
        .map(|(_, error)| error.replacen(SCHEDULES_FILE, &file, 1))
        .collect();
    let mut items = Vec::new();
    for (name, schedule) in &parsed.schedules {
        let Some(schedule) = schedule else { continue };
        match schedule.ambiguous_weekday() {
            Some(reason) => errors.push(format!("{file}: {name}: {reason}")),
            None => items.push(CheckedScheduleOut::new(name, schedule, now_ms)?),
        }
    }
    let answer = CronCheckOut {
        file,
        ok: errors.is_empty(),
        errors,
        items,
    };

    if context.out.is_json() {
        context.out.json_line(&answer);
    } else {
        print_table(&mut context.out, &answer.items);
    }
    context.out.flush();

    for CheckedScheduleOut { name, warnings, .. } in &answer.items {
        for warning in warnings {
            print_note(&format!("warning: {name}: {warning}"));
        }
    }
    for error in &answer.errors {
        print_note(&format!("error: {}", escape_line(error)));
    }

    Ok(if answer.ok {
        ExitCode::Done
    } else {
        ExitCode::Usage
    })
}

fn print_table(out: &mut StdoutPrinter, schedules: &[CheckedScheduleOut<'_>]) {
    let mut table = TextTable::new(&["name", "kind", "cron", "zone", "in words", "next"]);
    for schedule in schedules {
        table.add_row([
            schedule.name.as_str(),
            schedule.kind.as_str(),
            schedule.cron,
            schedule.tz,
            &schedule.words,
            schedule.next_local.as_deref().unwrap_or("-"),
        ]);
    }
    table.print(out, "no valid schedules");
}
