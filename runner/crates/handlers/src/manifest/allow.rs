//! Parses the table `[allow]` of a manifest: the grants of a handler.

use std::collections::BTreeSet;

use hourhand_sandbox::grants::{
    DirGrant, EnqueueAllowSettings, HttpAllowSettings, SqlAllowSettings, StateAllowSettings,
};
use hourhand_util::document::{LocatedTomlValue, TomlTableReader};
use hourhand_util::secret_source::{parse_absolute_path, parse_variable_name};

use super::target::RequestedTarget;
use super::{
    EnvVarSource, ManifestGrants, RequestedEnvVar, missing_keys, read_variable_name, secret,
};

/// The longest value of a variable, in bytes.
const ENV_VALUE_BYTES_MAX: usize = 32 << 10;

/// Reads `[allow]`. `webhook_targets` is `Some` if the manifest has a valid `[webhook]`.
pub(crate) fn read(
    item: LocatedTomlValue<'_>,
    webhook_targets: Option<&[RequestedTarget]>,
) -> Option<ManifestGrants> {
    let keys = item.table_reader("a table, as in [allow]")?;
    let targets = keys.take("http", |item| {
        item.list(HttpAllowSettings::EXPECTED_TARGETS, RequestedTarget::read)
    });
    let mut origins = Vec::new();
    let mut http_variables = Vec::new();
    for target in targets.iter().flatten().cloned() {
        match target {
            RequestedTarget::Origin(origin) => origins.push(origin),
            RequestedTarget::Variable(name) => http_variables.push(name),
        }
    }

    let http = HttpAllowSettings::with_targets(&keys, targets.is_some().then_some(origins));
    let state = StateAllowSettings::from_manifest(&keys);
    let targets = webhook_targets.or(targets.as_deref()).unwrap_or_default();
    let allow = ManifestGrants {
        env: keys.take("env", read_env).unwrap_or_default(),
        secrets: keys
            .take("secrets", |item| secret::read(item, targets))
            .unwrap_or_default(),
        sql: SqlAllowSettings::from_manifest(&keys, &state),
        state,
        enqueue: EnqueueAllowSettings::from_manifest(&keys),
        dirs: keys.take("dirs", read_dirs).unwrap_or_default(),
        http,
        http_variables,
    };
    if webhook_targets.is_some() {
        reject_grants_that_need_code(&keys, &allow);
    }
    keys.report_unknown_keys();

    Some(allow)
}

/// Reports the grants that a webhook cannot use.
fn reject_grants_that_need_code(keys: &TomlTableReader<'_>, allow: &ManifestGrants) {
    for key in ["dirs", "enqueue", "env", "http", "sql", "state"] {
        keys.take(key, |item| {
            item.report_error::<()>("remove it: a [webhook] only posts to its url")
        });
    }

    if allow.secrets.iter().any(|secret| secret.readable) {
        let message = "expected a header or a certificate for each: a [webhook] has no code that reads a secret";
        keys.take("secrets", |item| item.report_error::<()>(message));
    }
}

/// Parses `allow.env`. A list such as `["TZ"]` passes variables of the runner through. A table sets values: `{ MODE =
/// "live", ZONE = { from = "TZ" } }`.
fn read_env(item: LocatedTomlValue<'_>) -> Option<Vec<RequestedEnvVar>> {
    if item.is_list() {
        return item.list("a list of names", |entry| {
            let name = read_variable_name(entry)?;
            Some(RequestedEnvVar {
                value: EnvVarSource::RunnerVariable(name.clone()),
                name,
            })
        });
    }

    let keys = item
        .table_reader("a table such as { MODE = \"live\" }, or a list of names to pass through")?;
    Some(keys.read_entries(|key, entry| {
        let name = parse_variable_name(&entry, key)?;
        let value = if entry.is_table() {
            read_passed_variable(entry)?
        } else {
            read_literal_value(entry)?
        };
        Some(RequestedEnvVar { name, value })
    }))
}

/// Reads `{ from = "NAME" }`, which passes a variable of the runner through.
fn read_passed_variable(item: LocatedTomlValue<'_>) -> Option<EnvVarSource> {
    let keys = item.table_reader("a table")?;
    let from = keys.take("from", read_variable_name);
    let has_from = keys.contains("from");
    keys.report_unknown_keys();

    if !has_from {
        return item.report_error("expected { from = \"NAME\" }, got no from");
    }
    from.map(EnvVarSource::RunnerVariable)
}

fn read_literal_value(item: LocatedTomlValue<'_>) -> Option<EnvVarSource> {
    let text = item.text(
        "a text in quotes, or { from = \"NAME\" } to pass a variable of the runner through",
    )?;
    if text.len() > ENV_VALUE_BYTES_MAX || text.contains('\0') {
        return item.report_error("expected at most 32KiB without a NUL character");
    }

    Some(EnvVarSource::Literal(text.to_owned()))
}

fn read_dirs(item: LocatedTomlValue<'_>) -> Option<Vec<DirGrant>> {
    let dirs = item.list(
        "a list of tables such as { host = \"/srv/x\", guest = \"/data\" }",
        read_dir,
    )?;

    let mut seen = BTreeSet::new();
    if let Some(dir) = dirs.iter().find(|dir| !seen.insert(&dir.guest)) {
        return item.report_error(&format!(
            "the guest path {:?} is there more than once",
            dir.guest
        ));
    }

    Some(dirs)
}

fn read_dir(item: LocatedTomlValue<'_>) -> Option<DirGrant> {
    let keys = item.table_reader(
        "a table such as { host = \"/srv/x\", guest = \"/data\", writable = false }",
    )?;
    let host = keys.take("host", |item| {
        item.parsed("an absolute path", parse_absolute_path)
    });
    let guest = keys.take("guest", |item| {
        item.parsed("an absolute path", parse_absolute_path)
    });
    let writable = keys.take("writable", |item| item.boolean());
    let missing = missing_keys(&keys, &["host", "guest"]);
    keys.report_unknown_keys();

    if !missing.is_empty() {
        return item.report_error(&format!(
            "expected host and guest, got no {}",
            missing.join(" and no ")
        ));
    }

    let guest = guest?.to_str().map(str::to_owned)?;
    Some(DirGrant {
        host: host?,
        guest,
        writable: writable.unwrap_or(false),
    })
}
