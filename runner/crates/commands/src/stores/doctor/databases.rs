//! The application's databases: whether this machine can use each one.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use hourhand_config::{DeploySettings, HandlerDirs, setup};
use hourhand_core::names::Name;
use hourhand_handlers::manifest::{self, MANIFEST_BYTES_MAX, RuntimeOperatorSettings};
use hourhand_sql::{
    DatabaseAccess, DatabaseRegistry, DatabaseSettings, DatabaseUrl, SessionTimeZone, UrlSource,
};
use hourhand_store::{DoctorFinding, FindingSeverity, Store};
use hourhand_util::phrases::abbreviated_list;
use hourhand_util::{file, text};
use serde::Serialize;

use super::{database_finding, outboxes};
use crate::context::CommandContext;
use crate::local::released;

const CHECKS: [&str; 1] = ["database"];
const CONNECTION_CHECK: &str = CHECKS[0];

/// A database of the settings.
#[derive(Debug, Serialize)]
pub(super) struct DatabaseCheckOut {
    pub(super) database: Name,
    /// Without password and options; `null` if it cannot be read.
    pub(super) url: Option<String>,
    /// The URL's `sslmode`; `null` for a file.
    pub(super) tls: Option<&'static str>,
    /// The highest access that works; `null` if none does.
    pub(super) access: Option<DatabaseAccess>,
}

/// Connects to all databases of the settings at once.
pub(super) async fn check_all(
    context: &CommandContext,
    store: Option<&dyn Store>,
) -> (Vec<DatabaseCheckOut>, Vec<DoctorFinding>) {
    let all = &context.layers.operator().databases;
    let (granted, mut findings) = if all.is_empty() {
        Default::default()
    } else {
        granted_access(context, read_manifests(context, store).await)
    };

    let mut tasks = Vec::new();
    for (name, settings) in all {
        let access = granted.get(name).copied();
        tasks.push(tokio::spawn(check_database(Arc::clone(settings), access)));
    }

    let mut databases = Vec::new();
    for task in tasks {
        let (database, found) = task.await.expect("a check does not panic");
        databases.push(database);
        findings.extend(found);
    }
    (databases, findings)
}

async fn check_database(
    settings: Arc<DatabaseSettings>,
    granted: Option<DatabaseAccess>,
) -> (DatabaseCheckOut, Vec<DoctorFinding>) {
    // An outbox table is always read in UTC, so only handlers need `time_zone`.
    let mut used_settings = Arc::clone(&settings);
    if granted.is_none() && settings.outbox.is_some() {
        Arc::make_mut(&mut used_settings)
            .time_zone
            .get_or_insert_with(SessionTimeZone::utc);
    }

    let databases = DatabaseRegistry::default();
    let (out, access_finding) = check_access(&databases, &used_settings, granted).await;
    let mut findings = Vec::from_iter(access_finding);
    findings.extend(check_sqlite_file_sharing(&settings));

    // Closes the session cleanly, so that the server logs no error.
    databases.close_unused();
    if settings.outbox.is_some() && out.access.is_some() {
        findings.extend(outboxes::check(settings).await);
    }
    (out, findings)
}

/// Warns if users who share a SQLite file can lock each other out. SQLite gives `-wal` and `-shm`
/// the mode of the database, but the group of the user who opens it first.
fn check_sqlite_file_sharing(settings: &DatabaseSettings) -> Option<DoctorFinding> {
    let DatabaseUrl::Sqlite(path) = settings.read_url().ok()? else {
        return None;
    };
    let path = path.canonicalize().ok()?;
    let file = path.metadata().ok()?;
    let dir = path.parent()?.metadata().ok()?;

    let group_writes = file.mode() & libc::S_IWGRP != 0;
    let own_uid = hourhand_util::private_dir::current_uid();
    let is_other_user = own_uid != 0 && own_uid != file.uid();
    let is_shared = dir.mode() & libc::S_IWGRP != 0 && (group_writes || is_other_user);
    let is_safe = group_writes && dir.mode() & libc::S_ISGID != 0 && dir.gid() == file.gid();
    if !is_shared || is_safe {
        return None;
    }

    let message = format!(
        "one user's -wal and -shm files can lock other users out of {}",
        path.display()
    );
    let fix = "give the database's files and their directory one group, with chmod g+w for the files and g+ws for the directory";
    Some(database_finding(
        CONNECTION_CHECK,
        FindingSeverity::Warning,
        &settings.name,
        message,
        Some(fix),
    ))
}

/// Connects, and finds the highest access that works. `granted` is the highest access that a
/// manifest has. Without any, it is unknown whether writes matter, unless the database is there for
/// its outbox.
async fn check_access(
    databases: &DatabaseRegistry,
    settings: &Arc<DatabaseSettings>,
    granted: Option<DatabaseAccess>,
) -> (DatabaseCheckOut, Option<DoctorFinding>) {
    let name = &settings.name;
    let mut out = DatabaseCheckOut {
        database: name.clone(),
        url: None,
        tls: None,
        access: None,
    };

    let address = match settings.read_url() {
        Ok(address) => address,
        Err(reason) if matches!(&settings.url, UrlSource::Secret(source) if source.read().is_ok()) =>
        {
            let fix = "correct the URL; a runner does not start with this one";
            let error = database_finding(
                CONNECTION_CHECK,
                FindingSeverity::Error,
                name,
                reason.to_string(),
                Some(fix),
            );
            return (out, Some(error));
        }
        Err(reason) => {
            let fix = "run the doctor with the runner's variables and user; a runner does not start without the URL";
            let message = format!("not checked: {reason}");
            let warning = database_finding(
                CONNECTION_CHECK,
                FindingSeverity::Warning,
                name,
                message,
                Some(fix),
            );
            return (out, Some(warning));
        }
    };
    out.url = Some(address.to_string());
    out.tls = address.ssl_mode();

    let checked = databases.get(settings).check(DatabaseAccess::Write).await;
    let outage = checked.err();
    let works = |access: &DatabaseAccess| {
        outage
            .as_ref()
            .is_none_or(|outage| *access < outage.min_access)
    };
    out.access = DatabaseAccess::ALL.into_iter().rfind(works);

    let Some(outage) = outage else {
        return (out, None);
    };
    let (severity, message) = match granted {
        _ if outage.min_access == DatabaseAccess::Read => (FindingSeverity::Error, outage.message),
        Some(access) if access < outage.min_access => return (out, None),
        Some(_) => (FindingSeverity::Error, outage.message),
        None if settings.outbox.is_some() => return (out, None),
        None => (
            FindingSeverity::Warning,
            format!(
                "handlers with \"{}\" would wait: {outage}",
                outage.min_access
            ),
        ),
    };

    let finding = database_finding(CONNECTION_CHECK, severity, name, message, None);
    (out, Some(finding))
}

/// The TOML files of the handlers directory or of the current release, each with its name. Other checks report a store that
/// is unavailable.
async fn read_manifests(
    context: &CommandContext,
    store: Option<&dyn Store>,
) -> Vec<(String, Vec<u8>)> {
    if DeploySettings::resolve(&context.layers).is_ok_and(|deploy| deploy.is_from_store()) {
        let Some(store) = store else {
            return Vec::new();
        };
        return released::current_manifests(store).await.unwrap_or_default();
    }

    let Ok(HandlerDirs { handlers: dir, .. }) =
        hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)
    else {
        return Vec::new();
    };
    let Ok(entries) = dir.read_dir() else {
        return Vec::new();
    };

    let mut manifests = Vec::new();
    for entry in entries.flatten() {
        let path = entry.path();
        let is_toml = path
            .extension()
            .is_some_and(|extension| extension == "toml");
        if is_toml
            && path.is_file()
            && let Ok(bytes) = file::read(&path, MANIFEST_BYTES_MAX)
        {
            manifests.push((path.display().to_string(), bytes));
        }
    }
    manifests
}

/// The highest access to each database that these manifests get, and a finding for each name that
/// the settings lack. Files that are not manifests are skipped.
fn granted_access(
    context: &CommandContext,
    manifests: Vec<(String, Vec<u8>)>,
) -> (BTreeMap<Name, DatabaseAccess>, Vec<DoctorFinding>) {
    let operator = RuntimeOperatorSettings {
        uses_placeholders: true,
        ..setup::operator_without_secrets(context.layers.operator())
    };

    let mut unknown = Vec::new();
    let grants_of = |(file, bytes): (String, Vec<u8>)| {
        let manifest = manifest::parse("", &text::decode_text(&bytes).ok()?).ok()?;
        let named = manifest.allow.sql.databases.iter().flat_map(BTreeMap::keys);
        for name in named.filter(|name| !operator.databases.contains_key(*name)) {
            let known = abbreviated_list(operator.databases.keys());
            let message = format!("{file} names this database, and the settings have only {known}");
            let fix = format!("correct the name, or add [databases.{name}] to hourhand.toml");
            unknown.push(database_finding(
                CONNECTION_CHECK,
                FindingSeverity::Error,
                name,
                message,
                Some(&fix),
            ));
        }

        let any_kind = Name::new("any").ok()?;
        let effective =
            manifest::effective_settings(&any_kind, None, Some(&manifest), &operator).ok()?;
        Some(effective.grants.sql)
    };

    let mut granted = BTreeMap::new();
    for grant in manifests.into_iter().filter_map(grants_of).flatten() {
        let highest = granted.entry(grant.name).or_insert(grant.access);
        *highest = grant.access.max(*highest);
    }
    (granted, unknown)
}
