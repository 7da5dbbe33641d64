//! Hides passwords of stores, databases and the proxy, and the webhook of alerts, from the list of processes.
//!
//! Every user of the machine can read the arguments of a process, but only its own user can read its environment. So a
//! process with a secret in its arguments calls `exec`: the same command restarts with the secret in an environment variable.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;

use hourhand_commands::local::databases::DATABASES_VARIABLE;
use hourhand_commands::stores::copy::{COPY_FROM, COPY_TO};
use hourhand_config::StoreUrl;
use hourhand_sql::Address;
use hourhand_tools::dev::STORE_VARIABLE;

/// Replaces this process if its arguments hold a password. Returns if they hold none, or if that fails.
pub(crate) fn hide(args: &[OsString]) {
    let Some((program, args, variables)) = replacement(args) else {
        return;
    };
    let Some(binary) =
        hourhand_commands::binary::launcher().or_else(|| std::env::current_exe().ok())
    else {
        return;
    };
    let mut command = std::process::Command::new(binary);
    command.arg0(program).args(args).envs(variables);
    // Returns only when it fails. The command then runs with the password visible.
    drop(command.exec());
}

/// Names and values of variables.
type Variables = Vec<(String, OsString)>;

/// Whether the value of a flag is to be hidden.
type IsSecret = fn(&str) -> bool;

/// Program name, arguments and variables of the new process.
fn replacement(args: &[OsString]) -> Option<(OsString, Vec<OsString>, Variables)> {
    let mut kept = args.to_vec();
    let mut variables = Vec::new();
    let has_password: IsSecret = |url| StoreUrl::new(url).is_ok_and(|url| url.has_secret());
    // `@FILE` is only a file name, not a secret.
    let is_text: IsSecret = |text| !text.trim().is_empty() && !text.trim_start().starts_with('@');
    let has_login: IsSecret = |url| url.rfind('@').is_some_and(|at| at > 0);
    let flags = [
        ("--store", "HOURHAND_STORE", has_password),
        ("--from", COPY_FROM, has_password),
        ("--to", COPY_TO, has_password),
        ("--alert-webhook", "HOURHAND_ALERT_WEBHOOK", is_text),
        ("--alert-secret", "HOURHAND_ALERT_SECRET", is_text),
        ("--proxy", "HOURHAND_PROXY", has_login),
    ];
    for (flag, variable, is_secret) in flags {
        let (rest, mut values) = without(flag, &kept);
        if let Some(value) = values
            .pop()
            .filter(|value| value.to_str().is_some_and(is_secret))
        {
            kept = rest;
            if flag == "--store" {
                // `dev` ignores `HOURHAND_STORE`, so its own variable is set too.
                variables.push((STORE_VARIABLE.into(), value.clone()));
            }
            variables.push((variable.to_owned(), value));
        }
    }
    let (rest, databases) = without("--database", &kept);
    let mut urls = databases
        .iter()
        .filter_map(|value| value.to_str()?.split_once('='));
    if urls.any(|(_, url)| Address::parse(url).is_ok_and(|url| url.has_password())) {
        kept = rest;
        variables.push((DATABASES_VARIABLE.to_owned(), databases.join("\n".as_ref())));
    }
    if kept.is_empty() || variables.is_empty() {
        return None;
    }
    let program = kept.remove(0);
    Some((program, kept, variables))
}

/// Removes a flag and its values from the arguments. Returns the values too.
fn without(flag: &str, args: &[OsString]) -> (Vec<OsString>, Vec<OsString>) {
    let mut kept = Vec::with_capacity(args.len());
    let mut found = Vec::new();
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        if arg == "--" {
            kept.push(arg.clone());
            kept.extend(rest.cloned());
            break;
        }
        let value = |arg: &OsString| {
            arg.to_str()?
                .strip_prefix(flag)?
                .strip_prefix('=')
                .map(OsString::from)
        };
        if arg == flag {
            found.extend(rest.next().cloned());
        } else if let Some(value) = value(arg) {
            found.push(value);
        } else {
            kept.push(arg.clone());
        }
    }
    (kept, found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn os(args: &[&str]) -> Vec<OsString> {
        args.iter().map(OsString::from).collect()
    }

    #[test]
    fn only_a_url_with_a_secret_is_moved() {
        let url = "redis://:pw@h";
        let moved = replacement(&os(&["hourhand", "run", "--store", url, "--lease", "3s"]));
        let store = ("HOURHAND_STORE".to_owned(), url.into());
        let dev_store = (STORE_VARIABLE.to_owned(), url.into());
        assert_eq!(
            moved,
            Some((
                "hourhand".into(),
                os(&["run", "--lease", "3s"]),
                vec![dev_store, store]
            ))
        );
        let moved = replacement(&os(&[
            "h",
            "store",
            "copy",
            "--from",
            "sqlite://x",
            "--to=redis://:pw@h",
        ]));
        let to = ("HOURHAND_COPY_TO".to_owned(), url.into());
        assert_eq!(
            moved,
            Some((
                "h".into(),
                os(&["store", "copy", "--from", "sqlite://x"]),
                vec![to]
            ))
        );
        let webhook = "https://hooks.example.com/T0/x";
        let moved = replacement(&os(&[
            "h",
            "run",
            "--alert-webhook",
            webhook,
            "--alert-secret",
            "@key",
        ]));
        let variable = ("HOURHAND_ALERT_WEBHOOK".to_owned(), webhook.into());
        assert_eq!(
            moved,
            Some((
                "h".into(),
                os(&["run", "--alert-secret", "@key"]),
                vec![variable]
            ))
        );
        let moved = replacement(&os(&[
            "h",
            "--database",
            "a=mysql://u:pw@h/a",
            "--database=b",
            "x",
        ]));
        let variable = (
            DATABASES_VARIABLE.to_owned(),
            "a=mysql://u:pw@h/a\nb".into(),
        );
        assert_eq!(moved, Some(("h".into(), os(&["x"]), vec![variable])));
        for args in [
            &["hourhand", "run", "--store", "redis://h"][..],
            &["hourhand", "run"],
            &["h", "--store"],
        ] {
            assert_eq!(replacement(&os(args)), None, "{args:?}");
        }
    }

    #[test]
    fn what_replaces_a_process_is_not_replaced_again() {
        let (program, mut args, _) =
            replacement(&os(&["h", "--store=redis://:pw@h", "stats"])).expect("moved");
        args.insert(0, program);
        assert_eq!(replacement(&args), None);
    }

    #[test]
    fn the_store_flag_is_found_in_both_forms_and_not_after_a_double_dash() {
        assert_eq!(
            without("--store", &os(&["h", "--store", "u", "run", "--json"])),
            (os(&["h", "run", "--json"]), os(&["u"]))
        );
        assert_eq!(
            without("--store", &os(&["h", "run", "--store=u"])),
            (os(&["h", "run"]), os(&["u"]))
        );
        let after = os(&["h", "job", "cancel", "--", "--store", "u"]);
        assert_eq!(without("--store", &after), (after.clone(), Vec::new()));
        let longer = os(&["h", "enqueue", "--from-line", "3"]);
        assert_eq!(without("--from", &longer), (longer.clone(), Vec::new()));
    }
}
