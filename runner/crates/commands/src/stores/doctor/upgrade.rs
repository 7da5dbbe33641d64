//! The doctor on a store that needs a migration. It changes nothing, and lists the changelog's upgrade steps that apply.

mod installation;
mod steps;

use std::sync::Arc;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_config::{StoreSettings, setup};
use hourhand_store::{DoctorFinding, FindingSeverity, Store, StoreDiagnostics, StoreError};
use hourhand_util::private_dir;
use tempfile::TempDir;

use self::installation::Installation;
use super::{DoctorArgs, DoctorReportOut, databases, directories, exit_code, print_report, report};
use crate::context::CommandContext;

const CHECKS: [&str; 1] = ["upgrade"];
pub(super) const CHECK: &str = CHECKS[0];

const FILE_REMEDY: &str =
    "follow the upgrade steps first, because other commands of this version migrate the file";

/// A store of an earlier version, for reading.
pub(super) struct OlderStore {
    store: Arc<dyn Store>,
    /// Opening an embedded store would migrate it, so `store` is a copy in this directory.
    copy_dir: Option<TempDir>,
    /// How it gets today's format.
    remedy: String,
}

impl OlderStore {
    /// `None` unless the settings name an embedded store of an earlier version.
    pub(super) fn copy_of_file(settings: &StoreSettings) -> Result<Option<Self>, ActionError> {
        let Some(file) = settings.url.file().filter(|file| file.exists()) else {
            return Ok(None);
        };
        if !setup::is_older(file)? {
            return Ok(None);
        }

        let dir = private_dir::temporary().map_err(|error| {
            ActionError::failed(format!(
                "cannot make a directory for a copy of the store: {error}: set TMPDIR"
            ))
        })?;
        let store = setup::open_migrated_copy(settings, file, &dir.path().join("copy.db"))?;
        Ok(Some(Self {
            store,
            copy_dir: Some(dir),
            remedy: FILE_REMEDY.to_owned(),
        }))
    }

    /// Only its server and its records can be read, and not its jobs.
    pub(super) fn redis(
        settings: &StoreSettings,
        refusal: &StoreError,
    ) -> Result<Self, ActionError> {
        Ok(Self {
            store: setup::open_older_store(settings)?,
            copy_dir: None,
            remedy: refusal.text().to_owned(),
        })
    }

    fn is_redis(&self) -> bool {
        self.copy_dir.is_none()
    }
}

pub(super) async fn run(
    context: &mut CommandContext,
    args: &DoctorArgs,
    older: OlderStore,
) -> Result<ExitCode, ActionError> {
    // The disk and the mode of a copy say nothing about the store.
    let server = if older.is_redis() {
        older.store.examine().await?
    } else {
        StoreDiagnostics::default()
    };
    let (databases, database_findings) = databases::check_all(context, Some(&*older.store)).await;

    let mut out = DoctorReportOut::new(server.findings, server.facts, databases);
    out.items.push(layout_finding(&older));
    out.items.extend(database_findings);
    out.items.extend(directories::check_all(context));

    match Installation::read(context, &*older.store, &out.items).await {
        Ok(installation) => out.items.extend(steps::findings(&installation)),
        Err(error) => out.items.push(steps::warning(
            "all steps".to_owned(),
            format!("they can't be checked: {error}"),
            "remove this cause, and run the doctor again",
        )),
    }

    print_report(context, &out, report::print_facts_and_findings);
    Ok(exit_code(args, &out, false))
}

/// A runner migrates an embedded store itself, but refuses Redis.
fn layout_finding(older: &OlderStore) -> DoctorFinding {
    let severity = if older.is_redis() {
        FindingSeverity::Error
    } else {
        FindingSeverity::Warning
    };

    DoctorFinding::around(
        "layout",
        severity,
        "the store",
        "it needs a migration, so the doctor has not checked its jobs",
        &older.remedy,
    )
}
