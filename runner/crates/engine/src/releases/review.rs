//! Finds out before the switch why the jobs of a deploy's handlers would fail, although they load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use hourhand_core::outcome::capped;
use hourhand_handlers::release::CompiledRelease;
use hourhand_sandbox::{SqlScript, StatementPrepareFailure};
use hourhand_sql::{DatabaseAccess, DatabaseSettings, SqlDriverError, StatementPrepareChecker};

use crate::shared::served::ServedHandlers;
use crate::shared::served::report::NOTE_BYTES_MAX;

/// How long a database has for all statements of a release.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// Most warnings in a heartbeat.
const WARNINGS_MAX: usize = 20;

/// A `.sql` handler.
struct SqlHandlerFile<'a> {
    script: &'a SqlScript,
    access: DatabaseAccess,
    /// Whether this runner would run its jobs.
    is_wanted: bool,
}

/// The `.sql` handlers of one database, by the names of their files.
type SqlHandlerFilesByName<'a> = BTreeMap<String, SqlHandlerFile<'a>>;

#[derive(Default)]
struct SqlHandlerCheckFindings {
    errors: Vec<String>,
    warnings: Vec<String>,
}

/// Lets the databases prepare the statements of new `.sql` handlers. Returns the first warnings
/// about the new handlers that this runner would serve.
///
/// # Errors
/// The statements that can never run, also those of other kinds.
pub(super) async fn review_deploy(
    prepared: &CompiledRelease,
    served: &ServedHandlers,
) -> Result<Vec<String>, String> {
    let mut databases = BTreeMap::new();
    let mut used = BTreeSet::new();
    let mut warnings = BTreeSet::new();
    for (handler, notes) in &prepared.new_handlers {
        let is_wanted = served.allows_kind(&handler.kind);
        if is_wanted {
            warnings.extend(notes.iter().cloned());
        }

        // Each database that a new handler uses is asked whether its jobs could start.
        for grant in handler.grants.sql.iter().filter(|_| is_wanted) {
            if let Some(settings) = &grant.settings {
                used.insert(&grant.name);
                databases
                    .entry(&grant.name)
                    .or_insert((settings, SqlHandlerFilesByName::new()));
            }
        }

        if let (Some(script), [grant]) = (handler.module.script(), &handler.grants.sql[..])
            && let Some(settings) = &grant.settings
        {
            let (_, files) = databases
                .entry(&grant.name)
                .or_insert((settings, SqlHandlerFilesByName::new()));
            let file_name = handler.module.format().file_name(&handler.name);
            let file = files.entry(file_name).or_insert(SqlHandlerFile {
                script,
                access: grant.access,
                is_wanted,
            });
            file.is_wanted |= is_wanted;
        }
    }

    let checks = databases
        .iter()
        .map(|(name, (settings, files))| check_with_timeout(settings, files, used.contains(name)));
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

async fn check_with_timeout(
    settings: &DatabaseSettings,
    files: &SqlHandlerFilesByName<'_>,
    is_used: bool,
) -> SqlHandlerCheckFindings {
    let mut findings = SqlHandlerCheckFindings::default();
    let preparing = prepare_statements(settings, files, &mut findings);
    let result = match tokio::time::timeout(CHECK_TIMEOUT, preparing).await {
        Ok(result) => result,
        Err(_) => Err(format!("it took more than {} s", CHECK_TIMEOUT.as_secs())),
    };

    if let Err(reason) = result
        && is_used
    {
        findings.warnings.push(format!(
            "jobs that use database {} may have to wait, and its statements aren't all checked: {reason}",
            settings.name
        ));
    }
    findings
}

async fn prepare_statements(
    settings: &DatabaseSettings,
    files: &SqlHandlerFilesByName<'_>,
    findings: &mut SqlHandlerCheckFindings,
) -> Result<(), String> {
    let mut checker = StatementPrepareChecker::connect(settings)
        .await
        .map_err(|outage| outage.message)?;

    for (name, file) in files {
        for StatementPrepareFailure { error, text } in
            file.script.prepare(&mut checker, file.access).await?
        {
            match error {
                SqlDriverError::Invalid(_) => findings.errors.push(format!("{name}:{text}")),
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
    let needs_receipts = settings.receipts && access == Some(DatabaseAccess::Write);
    if access > Some(DatabaseAccess::Read)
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
