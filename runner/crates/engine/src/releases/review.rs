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

/// Lets the databases prepare the statements of new `.sql` handlers. Returns the first warnings
/// about the new handlers that this runner would serve.
///
/// # Errors
/// The statements that can never run, also those of other kinds.
pub(super) async fn review(prepared: &Prepared, served: &Served) -> Result<Vec<String>, String> {
    let mut databases = BTreeMap::new();
    let mut warnings = BTreeSet::new();
    for (handler, notes) in &prepared.new {
        let is_wanted = served.wants(&handler.kind);
        if is_wanted {
            warnings.extend(notes.iter().cloned());
        }

        if let (Some(script), [grant]) = (handler.module.script(), &handler.grants.sql[..])
            && let Some(settings) = &grant.settings
        {
            let (_, files) = databases
                .entry(&grant.name)
                .or_insert((settings, Files::new()));
            let file_name = handler.module.format().file_name(&handler.name);
            let file = files.entry(file_name).or_insert(File {
                script,
                access: grant.access,
                is_wanted,
            });
            file.is_wanted |= is_wanted;
        }
    }

    let checks = databases
        .values()
        .map(|(settings, files)| in_database(settings, files));
    let mut errors = Vec::new();
    for findings in join_all(checks).await {
        errors.extend(findings.errors);
        warnings.extend(findings.warnings);
    }
    if !errors.is_empty() {
        return Err(errors.join("; "));
    }

    Ok(truncate_warnings(warnings))
}

/// Limits the number and the length of warnings, so that they fit into a heartbeat.
fn truncate_warnings(warnings: BTreeSet<String>) -> Vec<String> {
    let omitted = warnings.len().saturating_sub(WARNINGS_MAX);
    let mut kept: Vec<String> = warnings
        .into_iter()
        .take(WARNINGS_MAX)
        .map(|warning| capped(warning, NOTE_BYTES_MAX))
        .collect();

    if omitted > 0 {
        kept.push(format!("there are {omitted} more warnings"));
    }
    kept
}

async fn in_database(settings: &Settings, files: &Files<'_>) -> Findings {
    let mut findings = Findings::default();
    let preparing = prepare(settings, files, &mut findings);
    let result = match tokio::time::timeout(TIME_MAX, preparing).await {
        Ok(result) => result,
        Err(_) => Err(format!("it took more than {} s", TIME_MAX.as_secs())),
    };

    if let Err(reason) = result
        && files.values().any(|file| file.is_wanted)
    {
        findings.warnings.push(format!(
            "database {} has not checked all statements: {reason}",
            settings.name
        ));
    }
    findings
}

async fn prepare(
    settings: &Settings,
    files: &Files<'_>,
    findings: &mut Findings,
) -> Result<(), String> {
    let mut checker = Preparer::connect(settings)
        .await
        .map_err(|outage| outage.message)?;

    for (name, file) in files {
        for (error, text) in file.script.prepare(&mut checker, file.access).await? {
            match error {
                Error::Invalid(_) => findings.errors.push(format!("{name}:{text}")),
                _ if file.is_wanted => findings.warnings.push(format!("{name}:{text}")),
                _ => {}
            }
        }
    }

    let access = files
        .values()
        .filter(|file| file.is_wanted)
        .map(|file| file.access)
        .max();
    let needs_receipts = settings.receipts && access == Some(Access::Write);
    if access > Some(Access::Read)
        && let Err(error) = checker.check_writes(needs_receipts).await
    {
        findings.warnings.push(format!(
            "jobs that write to database {} will wait: {error}",
            settings.name
        ));
    }

    checker.close().await;
    Ok(())
}
