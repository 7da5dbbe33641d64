//! Finds out before the switch why the jobs of a deploy's handlers would fail, although they load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use hourhand_core::outcome::capped;
use hourhand_handlers::release::Prepared;
use hourhand_sandbox::Script;
use hourhand_sql::{Access, Error, Preparer, Settings};

use crate::shared::served::Served;
use crate::shared::served::report::NOTE_BYTES_MAX;

/// How long a database has for all statements of a release.
const TIME_MAX: Duration = Duration::from_secs(30);
/// Most warnings in a heartbeat.
const WARNINGS_MAX: usize = 20;

/// A `.sql` handler.
struct File<'a> {
    script: &'a Script,
    access: Access,
    /// Whether this runner would run its jobs.
    is_wanted: bool,
}

/// The `.sql` handlers of one database, by the names of their files.
type Files<'a> = BTreeMap<String, File<'a>>;

#[derive(Default)]
struct Findings {
    errors: Vec<String>,
    warnings: Vec<String>,
}

/// The first warnings about the new handlers that this runner wants.
///
/// # Errors
/// The statements that can never run, also those of other kinds.
pub(super) async fn review(prepared: &Prepared, served: &Served) -> Result<Vec<String>, String> {
    let (mut databases, mut errors, mut warnings) = (BTreeMap::new(), Vec::new(), BTreeSet::new());
    for (handler, notes) in &prepared.new {
        let is_wanted = served.wants(&handler.kind);
        warnings.extend(notes.iter().filter(|_| is_wanted).cloned());
        if let (Some(script), [grant]) = (handler.module.script(), &handler.grants.sql[..])
            && let Some(settings) = &grant.settings
        {
            let (_, files) = databases
                .entry(&grant.name)
                .or_insert((settings, Files::new()));
            let file = files.entry(handler.module.format().file_name(&handler.name));
            file.or_insert(File {
                script,
                access: grant.access,
                is_wanted,
            })
            .is_wanted |= is_wanted;
        }
    }
    for found in join_all(
        databases
            .values()
            .map(|(settings, files)| in_database(settings, files)),
    )
    .await
    {
        errors.extend(found.errors);
        warnings.extend(found.warnings);
    }
    if !errors.is_empty() {
        return Err(errors.join("; "));
    }
    let more = warnings.len().saturating_sub(WARNINGS_MAX);
    let first = warnings
        .into_iter()
        .take(WARNINGS_MAX)
        .map(|warning| capped(warning, NOTE_BYTES_MAX));
    Ok(first
        .chain((more > 0).then(|| format!("there are {more} more warnings")))
        .collect())
}

async fn in_database(settings: &Settings, files: &Files<'_>) -> Findings {
    let mut found = Findings::default();
    let prepared = tokio::time::timeout(TIME_MAX, prepare(settings, files, &mut found)).await;
    if let Err(why) =
        prepared.unwrap_or_else(|_| Err(format!("it took more than {} s", TIME_MAX.as_secs())))
        && files.values().any(|file| file.is_wanted)
    {
        found.warnings.push(format!(
            "database {} has not checked all statements: {why}",
            settings.name
        ));
    }
    found
}

async fn prepare(
    settings: &Settings,
    files: &Files<'_>,
    found: &mut Findings,
) -> Result<(), String> {
    let mut preparer = Preparer::connect(settings)
        .await
        .map_err(|trouble| trouble.message)?;
    for (name, file) in files {
        for (error, text) in file.script.prepare(&mut preparer, file.access).await? {
            match error {
                Error::Invalid(_) => found.errors.push(format!("{name}:{text}")),
                _ if file.is_wanted => found.warnings.push(format!("{name}:{text}")),
                _ => {}
            }
        }
    }
    let access = files
        .values()
        .filter(|file| file.is_wanted)
        .map(|file| file.access)
        .max();
    if access > Some(Access::Read)
        && let Err(error) = preparer
            .check_writes(settings.receipts && access == Some(Access::Write))
            .await
    {
        found.warnings.push(format!(
            "jobs that write to database {} will wait: {error}",
            settings.name
        ));
    }
    preparer.close().await;
    Ok(())
}
