//! `cron check`: reads a file of schedules as a runner does, and prints its errors and the warnings of `cron add`.

use std::path::PathBuf;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_handlers::schedule::{SCHEDULES_FILE, Schedule};
use hourhand_handlers::schedules_file::FileSchedules;
use serde::Serialize;

use crate::context::Context;
use crate::print::output::{note, plain};
use crate::print::table::Table;

#[derive(Serialize)]
struct CheckOut<'a> {
    file: String,
    ok: bool,
    errors: Vec<String>,
    /// The schedules without an error.
    items: Vec<Checked<'a>>,
}

#[derive(Serialize)]
struct Checked<'a> {
    name: &'a Name,
    kind: &'a Name,
    cron: &'a str,
    tz: &'a str,
    words: String,
    next_local: Option<String>,
    warnings: Vec<String>,
}

impl<'a> Checked<'a> {
    fn new(name: &'a Name, schedule: &'a Schedule, now_ms: u64) -> Result<Self, ActionError> {
        let Schedule { kind, cron, tz, .. } = schedule;
        let times = super::times_of(schedule)?;
        let (first_ms, mut warnings) =
            (schedule.first_ms(&times, now_ms), schedule.warnings(now_ms));
        warnings.extend(first_ms.err().map(str::to_owned));
        let next_local = first_ms.ok().map(|ms| times.local(ms));
        Ok(Self {
            name,
            kind,
            cron,
            tz,
            words: times.in_words(),
            next_local,
            warnings,
        })
    }
}

/// Checks the file. If a runner would reject a part of it, the exit code is that of invalid input.
pub(super) fn run(context: &mut Context, file: Option<PathBuf>) -> Result<ExitCode, ActionError> {
    let path = match file {
        Some(file) => file,
        None => hourhand_config::handlers(&context.layers, &context.machine)?
            .0
            .join(SCHEDULES_FILE),
    };
    let (read, file, now_ms) = (
        FileSchedules::read(&path),
        path.display().to_string(),
        clock::wall_ms(),
    );
    let valid = read
        .schedules
        .iter()
        .filter_map(|(name, it)| Some(Checked::new(name, it.as_ref()?, now_ms)));
    let errors: Vec<_> = read
        .errors
        .iter()
        .map(|(_, error)| error.replacen(SCHEDULES_FILE, &file, 1))
        .collect();
    let answer = CheckOut {
        file,
        ok: errors.is_empty(),
        errors,
        items: valid.collect::<Result<_, _>>()?,
    };
    if context.out.json() {
        context.out.value(&answer);
    } else {
        let mut table = Table::new(&["name", "kind", "cron", "zone", "in words", "next"]);
        for Checked {
            name,
            kind,
            cron,
            tz,
            words,
            next_local,
            ..
        } in &answer.items
        {
            table.row([
                name.as_str(),
                kind.as_str(),
                cron,
                tz,
                words,
                next_local.as_deref().unwrap_or("-"),
            ]);
        }
        table.print(&mut context.out, "no valid schedules");
    }
    context.out.flush();
    for Checked { name, warnings, .. } in &answer.items {
        warnings
            .iter()
            .for_each(|warning| note(&format!("warning: {name}: {warning}")));
    }
    answer
        .errors
        .iter()
        .for_each(|error| note(&format!("error: {}", plain(error))));
    Ok(if answer.ok {
        ExitCode::Done
    } else {
        ExitCode::Usage
    })
}
