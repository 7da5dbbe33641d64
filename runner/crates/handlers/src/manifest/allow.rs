//! Parses the table `[allow]` of a manifest: the grants of a handler.

use std::collections::BTreeSet;

use hourhand_sandbox::grants::{DirGrant, EnqueueRule, HttpRule, Origin, SqlRule, StateRule};
use hourhand_util::document::{Item, Keys};
use hourhand_util::secret_source::{absolute, variable};

use super::{Allow, EnvAsk, EnvValue, missing_keys, read_variable_name, secret};

/// The longest value of a variable, in bytes.
const ENV_VALUE_BYTES_MAX: usize = 32 << 10;

/// Reads `[allow]`. `webhook_targets` is `Some` if the manifest has a valid `[webhook]`.
pub(crate) fn read(item: Item<'_>, webhook_targets: Option<&[Origin]>) -> Option<Allow> {
    let keys = item.keys("a table, as in [allow]")?;
    let http = HttpRule::read(&keys);
    let state = StateRule::of_manifest(&keys);
    let targets = webhook_targets.unwrap_or(http.targets());

    let allow = Allow {
        env: keys.take("env", env).unwrap_or_default(),
        secrets: keys
            .take("secrets", |item| secret::read(item, targets))
            .unwrap_or_default(),
        sql: SqlRule::of_manifest(&keys, &state),
        state,
        enqueue: EnqueueRule::of_manifest(&keys),
        dirs: keys.take("dirs", dirs).unwrap_or_default(),
        http,
    };
    if webhook_targets.is_some() {
        reject_grants_that_need_code(&keys, &allow);
    }
    keys.end();

    Some(allow)
}

/// Reports the grants that a webhook cannot use.
fn reject_grants_that_need_code(keys: &Keys<'_>, allow: &Allow) {
    for key in ["dirs", "enqueue", "env", "http", "sql", "state"] {
        keys.take(key, |item| {
            item.wrong::<()>("remove it: a [webhook] only posts to its url")
        });
    }

    if allow.secrets.iter().any(|secret| secret.readable) {
        let message = "expected a header or a certificate for each: a [webhook] has no code that reads a secret";
        keys.take("secrets", |item| item.wrong::<()>(message));
    }
}

/// Parses `allow.env`. A list such as `["TZ"]` passes variables of the runner through. A table sets values: `{ MODE =
/// "live", ZONE = { from = "TZ" } }`.
fn env(item: Item<'_>) -> Option<Vec<EnvAsk>> {
    if item.is_list() {
        return item.list("a list of names", |entry| {
            let name = read_variable_name(entry)?;
            Some(EnvAsk {
                value: EnvValue::Runner(name.clone()),
                name,
            })
        });
    }

    let keys =
        item.keys("a table such as { MODE = \"live\" }, or a list of names to pass through")?;
    Some(keys.each(|key, entry| {
        let name = variable(&entry, key)?;
        let value = if entry.is_table() {
            read_passed_variable(entry)?
        } else {
            read_literal_value(entry)?
        };
        Some(EnvAsk { name, value })
    }))
}

/// Reads `{ from = "NAME" }`, which passes a variable of the runner through.
fn read_passed_variable(item: Item<'_>) -> Option<EnvValue> {
    let keys = item.keys("a table")?;
    let from = keys.take("from", read_variable_name);
    let has_from = keys.item("from").is_some();
    keys.end();

    if !has_from {
        return item.wrong("expected { from = \"NAME\" }, got no from");
    }
    from.map(EnvValue::Runner)
}

fn read_literal_value(item: Item<'_>) -> Option<EnvValue> {
    let text = item.text(
        "a text in quotes, or { from = \"NAME\" } to pass a variable of the runner through",
    )?;
    if text.len() > ENV_VALUE_BYTES_MAX || text.contains('\0') {
        return item.wrong("expected at most 32KiB without a NUL character");
    }

    Some(EnvValue::Text(text.to_owned()))
}

fn dirs(item: Item<'_>) -> Option<Vec<DirGrant>> {
    let dirs = item.list(
        "a list of tables such as { host = \"/srv/x\", guest = \"/data\" }",
        dir,
    )?;

    let mut seen = BTreeSet::new();
    if let Some(dir) = dirs.iter().find(|dir| !seen.insert(&dir.guest)) {
        return item.wrong(&format!(
            "the guest path {:?} is there more than once",
            dir.guest
        ));
    }

    Some(dirs)
}

fn dir(item: Item<'_>) -> Option<DirGrant> {
    let keys =
        item.keys("a table such as { host = \"/srv/x\", guest = \"/data\", writable = false }")?;
    let host = keys.take("host", |item| item.parsed("an absolute path", absolute));
    let guest = keys.take("guest", |item| item.parsed("an absolute path", absolute));
    let writable = keys.take("writable", |item| item.boolean());
    let missing = missing_keys(&keys, &["host", "guest"]);
    keys.end();

    if !missing.is_empty() {
        return item.wrong(&format!(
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
