//! The application's databases: whether this machine can use each one.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use hourhand_config::{DeploySettings, setup};
use hourhand_core::names::Name;
use hourhand_handlers::manifest::{self, MANIFEST_BYTES_MAX, Operator};
use hourhand_sql::{Access, Address, Databases, Settings, UrlSource};
use hourhand_store::{Finding, Severity};
use hourhand_util::phrases::listed;
use hourhand_util::{file, text};
use serde::Serialize;

use super::outboxes;
use crate::context::Context;
use crate::local::released;

/// The names of these checks.
const CHECKS: [&str; 2] = ["database", "database-time-zone"];
const CONNECTS: &str = CHECKS[0];
const TIME_ZONE: &str = CHECKS[1];

/// A database of the settings.
#[derive(Debug, Serialize)]
pub(super) struct DatabaseOut {
    pub(super) database: Name,
    /// Without password and options; `null` if it cannot be read.
    pub(super) url: Option<String>,
    /// The URL's `sslmode`; `null` for a file.
    pub(super) tls: Option<&'static str>,
    /// The highest access that works; `null` if none does.
    pub(super) access: Option<Access>,
}

/// Connects to all databases of the settings at once.
pub(super) async fn connect(context: &Context) -> (Vec<DatabaseOut>, Vec<Finding>) {
    let all = &context.layers.operator().databases;
    let (granted, mut findings) = if all.is_empty() {
        Default::default()
    } else {
        granted(context, manifests(context).await)
    };

    let mut tasks = Vec::new();
    for (name, settings) in all {
        let access = granted.get(name).copied();
        tasks.push(tokio::spawn(check(Arc::clone(settings), access)));
    }

    let mut databases = Vec::new();
    for task in tasks {
        let (database, found) = task.await.expect("a check does not panic");
        databases.push(database);
        findings.extend(found);
    }
    (databases, findings)
}

async fn check(settings: Arc<Settings>, granted: Option<Access>) -> (DatabaseOut, Vec<Finding>) {
    let databases = Databases::default();
    let (out, access_finding) = check_access(&databases, &settings, granted).await;
    let mut findings = Vec::from_iter(access_finding);
    findings.extend(check_sharing(&settings));

    // The outbox table doesn't depend on the zone.
    let is_used_by_handlers = granted.is_some() || settings.outbox.is_none();
    if let Some(caveat) = databases.get(&settings).caveat()
        && is_used_by_handlers
    {
        findings.push(finding(
            TIME_ZONE,
            Severity::Warning,
            &settings.name,
            caveat,
            Some("set time_zone, and restart the runners"),
        ));
    }

    // Closes the session cleanly, so that the server logs no error.
    databases.tidy();
    if settings.outbox.is_some() && out.access.is_some() {
        findings.extend(outboxes::check(settings).await);
    }
    (out, findings)
}

/// Warns if users who share a SQLite file can lock each other out. SQLite gives `-wal` and `-shm`
/// the mode of the database, but the group of the user who opens it first.
fn check_sharing(settings: &Settings) -> Option<Finding> {
    let Address::Sqlite(path) = settings.address().ok()? else {
        return None;
    };
    let path = path.canonicalize().ok()?;
    let file = path.metadata().ok()?;
    let dir = path.parent()?.metadata().ok()?;

    let group_writes = file.mode() & libc::S_IWGRP != 0;
    // SAFETY: geteuid has no preconditions and cannot fail.
    let own_uid = unsafe { libc::geteuid() };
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
    Some(finding(
        CONNECTS,
        Severity::Warning,
        &settings.name,
        message,
        Some(fix),
    ))
}

/// Connects, and finds the highest access that works. `granted` is the highest access that a
/// manifest has. Without any, it is unknown whether writes matter, unless the database is there for
/// its outbox.
async fn check_access(
    databases: &Databases,
    settings: &Arc<Settings>,
    granted: Option<Access>,
) -> (DatabaseOut, Option<Finding>) {
    let name = &settings.name;
    let mut out = DatabaseOut {
        database: name.clone(),
        url: None,
        tls: None,
        access: None,
    };

    let address = match settings.address() {
        Ok(address) => address,
        Err(reason) if matches!(&settings.url, UrlSource::Secret(source) if source.read().is_ok()) =>
        {
            let fix = "correct the URL; a runner does not start with this one";
            let error = finding(CONNECTS, Severity::Error, name, reason, Some(fix));
            return (out, Some(error));
        }
        Err(reason) => {
            let fix = "run the doctor with the runner's variables and user; a runner does not start without the URL";
            let message = format!("not checked: {reason}");
            let warning = finding(CONNECTS, Severity::Warning, name, message, Some(fix));
            return (out, Some(warning));
        }
    };
    out.url = Some(address.to_string());
    out.tls = address.ssl_mode();

    let trouble = databases.get(settings).check(Access::Write).await.err();
    let works = |access: &Access| trouble.as_ref().is_none_or(|outage| *access < outage.from);
    out.access = Access::ALL.into_iter().rfind(works);

    let found = trouble.and_then(|trouble| {
        let (severity, message) = match granted {
            _ if trouble.from == Access::Read => (Severity::Error, trouble.message),
            Some(access) if access < trouble.from => return None,
            Some(_) => (Severity::Error, trouble.message),
            None if settings.outbox.is_some() => return None,
            None => (
                Severity::Warning,
                format!("handlers with \"{}\" would wait: {trouble}", trouble.from),
            ),
        };
        Some(finding(CONNECTS, severity, name, message, None))
    });
    (out, found)
}

/// The TOML files of the handlers directory or of the current release, each with its name. Other checks report a store that
/// is unavailable.
async fn manifests(context: &Context) -> Vec<(String, Vec<u8>)> {
    if DeploySettings::resolve(&context.layers).is_ok_and(|deploy| deploy.is_from_store()) {
        let Ok(store) = context.store() else {
            return Vec::new();
        };
        return released::manifests(&*store).await.unwrap_or_default();
    }

    let Ok((dir, _)) = hourhand_config::handlers(&context.layers, &context.machine) else {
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
fn granted(
    context: &Context,
    manifests: Vec<(String, Vec<u8>)>,
) -> (BTreeMap<Name, Access>, Vec<Finding>) {
    let operator = Operator {
        stands_in: true,
        ..setup::operator_without_secrets(context.layers.operator())
    };

    let mut unknown = Vec::new();
    let grants_of = |(file, bytes): (String, Vec<u8>)| {
        let manifest = manifest::parse("", &text::decoded(&bytes).ok()?).ok()?;
        let named = manifest.allow.sql.databases.iter().flat_map(BTreeMap::keys);
        for name in named.filter(|name| !operator.databases.contains_key(*name)) {
            let known = listed(operator.databases.keys());
            let message = format!("{file} names this database, and the settings have only {known}");
            let fix = format!("correct the name, or add [databases.{name}] to hourhand.toml");
            unknown.push(finding(
                CONNECTS,
                Severity::Error,
                name,
                message,
                Some(&fix),
            ));
        }

        let any_kind = Name::new("any").ok()?;
        let effective = manifest::effective(&any_kind, None, Some(&manifest), &operator).ok()?;
        Some(effective.grants.sql)
    };

    let mut granted = BTreeMap::new();
    for grant in manifests.into_iter().filter_map(grants_of).flatten() {
        let highest = granted.entry(grant.name).or_insert(grant.access);
        *highest = grant.access.max(*highest);
    }
    (granted, unknown)
}

/// A finding about a database. Leave out `fix` if the message itself has the remedy.
pub(super) fn finding(
    check: &'static str,
    severity: Severity,
    database: impl ToString,
    message: String,
    fix: Option<&str>,
) -> Finding {
    let fix = fix.unwrap_or("remove this cause; waiting jobs then start, and have used no attempt");
    Finding {
        check,
        severity,
        place: database.to_string(),
        message,
        fix: Some(fix.to_owned()),
        repaired: None,
    }
}
