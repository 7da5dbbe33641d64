//! Hides passwords of stores, databases and the proxy, and the webhook of alerts, from the list of processes.
//!
//! Every user of the machine can read the arguments of a process, but only its own user can read its environment. So a
//! process with a secret in its arguments calls `exec`: the same command restarts with the secret in an environment variable.

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;

use hourhand_commands::local::databases::DATABASES_VARIABLE;
use hourhand_commands::stores::copy::{COPY_FROM, COPY_TO};
use hourhand_config::StoreUrl;
use hourhand_sql::DatabaseUrl;
use hourhand_tools::dev::STORE_VARIABLE;

/// Replaces this process if its arguments hold a password. Returns if they hold none, or if that fails.
pub(crate) fn hide_from_process_list(args: &[OsString]) {
    let Some(redacted) = move_secrets_to_env(args) else {
        return;
    };
    let Some(binary) =
        hourhand_commands::binary::launcher().or_else(|| std::env::current_exe().ok())
    else {
        return;
    };

    let mut command = std::process::Command::new(binary);
    command
        .arg0(redacted.program)
        .args(redacted.args)
        .envs(redacted.variables);
    // Returns only when it fails. The command then runs with the password visible.
    drop(command.exec());
}

/// A command line whose secrets have moved into environment variables.
#[derive(Debug, PartialEq)]
struct RedactedCommand {
    program: OsString,
    args: Vec<OsString>,
    variables: Vec<(String, OsString)>,
}

/// A flag whose value may be a secret, and the environment variable that can replace it.
struct SecretFlag {
    name: &'static str,
    variable: &'static str,
    is_secret: fn(&str) -> bool,
}

const SECRET_FLAGS: [SecretFlag; 6] = [
    SecretFlag {
        name: "--store",
        variable: "HOURHAND_STORE",
        is_secret: store_url_has_secret,
    },
    SecretFlag {
        name: "--from",
        variable: COPY_FROM,
        is_secret: store_url_has_secret,
    },
    SecretFlag {
        name: "--to",
        variable: COPY_TO,
        is_secret: store_url_has_secret,
    },
    SecretFlag {
        name: "--alert-webhook",
        variable: "HOURHAND_ALERT_WEBHOOK",
        is_secret: is_inline_value,
    },
    SecretFlag {
        name: "--alert-secret",
        variable: "HOURHAND_ALERT_SECRET",
        is_secret: is_inline_value,
    },
    SecretFlag {
        name: "--proxy",
        variable: "HOURHAND_PROXY",
        is_secret: url_has_login,
    },
];

fn store_url_has_secret(url: &str) -> bool {
    StoreUrl::new(url).is_ok_and(|url| url.has_secret())
}

/// `@FILE` is only a file name, not a secret.
fn is_inline_value(text: &str) -> bool {
    !text.trim().is_empty() && !text.trim_start().starts_with('@')
}

fn url_has_login(url: &str) -> bool {
    url.rfind('@').is_some_and(|index| index > 0)
}

/// Whether a value of `--database`, which is `NAME=URL`, contains a password.
fn database_has_password(value: &OsString) -> bool {
    let Some((_, url)) = value.to_str().and_then(|value| value.split_once('=')) else {
        return false;
    };
    DatabaseUrl::parse(url).is_ok_and(|url| url.has_password())
}

/// The same command with its secrets in environment variables. `None` if it has no secrets.
fn move_secrets_to_env(args: &[OsString]) -> Option<RedactedCommand> {
    let mut args = args.to_vec();
    let mut variables = Vec::new();

    for flag in SECRET_FLAGS {
        let (other_args, mut values) = extract_flag(flag.name, &args);
        let Some(value) = values.pop() else { continue };
        if !value.to_str().is_some_and(flag.is_secret) {
            continue;
        }

        args = other_args;
        if flag.name == "--store" {
            // `dev` ignores `HOURHAND_STORE`, so its own variable is set too.
            variables.push((STORE_VARIABLE.into(), value.clone()));
        }
        variables.push((flag.variable.to_owned(), value));
    }

    let (other_args, databases) = extract_flag("--database", &args);
    if databases.iter().any(database_has_password) {
        args = other_args;
        variables.push((DATABASES_VARIABLE.to_owned(), databases.join("\n".as_ref())));
    }

    if args.is_empty() || variables.is_empty() {
        return None;
    }
    let program = args.remove(0);
    Some(RedactedCommand {
        program,
        args,
        variables,
    })
}

/// Returns the arguments without `flag`, and the flag's values. Arguments after `--` stay.
fn extract_flag(flag: &str, args: &[OsString]) -> (Vec<OsString>, Vec<OsString>) {
    let mut other_args = Vec::with_capacity(args.len());
    let mut values = Vec::new();

    let mut unread = args.iter();
    while let Some(arg) = unread.next() {
        if arg == "--" {
            other_args.push(arg.clone());
            other_args.extend(unread.cloned());
            break;
        }

        if arg == flag {
            values.extend(unread.next().cloned());
        } else if let Some(value) = attached_value(flag, arg) {
            values.push(value.into());
        } else {
            other_args.push(arg.clone());
        }
    }
    (other_args, values)
}

/// The value in an argument of the form `--flag=value`.
fn attached_value<'a>(flag: &str, arg: &'a OsStr) -> Option<&'a str> {
    arg.to_str()?.strip_prefix(flag)?.strip_prefix('=')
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
        let moved = move_secrets_to_env(&os(&["hourhand", "run", "--store", url, "--lease", "3s"]));
        let store = ("HOURHAND_STORE".to_owned(), url.into());
        let dev_store = (STORE_VARIABLE.to_owned(), url.into());
        assert_eq!(
            moved,
            Some(RedactedCommand {
                program: "hourhand".into(),
                args: os(&["run", "--lease", "3s"]),
                variables: vec![dev_store, store]
            })
        );

        let moved = move_secrets_to_env(&os(&[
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
            Some(RedactedCommand {
                program: "h".into(),
                args: os(&["store", "copy", "--from", "sqlite://x"]),
                variables: vec![to]
            })
        );

        let webhook = "https://hooks.example.com/T0/x";
        let moved = move_secrets_to_env(&os(&[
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
            Some(RedactedCommand {
                program: "h".into(),
                args: os(&["run", "--alert-secret", "@key"]),
                variables: vec![variable]
            })
        );

        let moved = move_secrets_to_env(&os(&[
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
        assert_eq!(
            moved,
            Some(RedactedCommand {
                program: "h".into(),
                args: os(&["x"]),
                variables: vec![variable]
            })
        );

        for args in [
            &["hourhand", "run", "--store", "redis://h"][..],
            &["hourhand", "run"],
            &["h", "--store"],
        ] {
            assert_eq!(move_secrets_to_env(&os(args)), None, "{args:?}");
        }
    }

    #[test]
    fn a_redacted_command_is_not_replaced_again() {
        let RedactedCommand {
            program, mut args, ..
        } = move_secrets_to_env(&os(&["h", "--store=redis://:pw@h", "stats"])).expect("moved");
        args.insert(0, program);
        assert_eq!(move_secrets_to_env(&args), None);
    }

    #[test]
    fn the_store_flag_is_found_in_both_forms_and_not_after_a_double_dash() {
        assert_eq!(
            extract_flag("--store", &os(&["h", "--store", "u", "run", "--json"])),
            (os(&["h", "run", "--json"]), os(&["u"]))
        );
        assert_eq!(
            extract_flag("--store", &os(&["h", "run", "--store=u"])),
            (os(&["h", "run"]), os(&["u"]))
        );
        let after = os(&["h", "job", "cancel", "--", "--store", "u"]);
        assert_eq!(extract_flag("--store", &after), (after.clone(), Vec::new()));
        let longer = os(&["h", "enqueue", "--from-line", "3"]);
        assert_eq!(
            extract_flag("--from", &longer),
            (longer.clone(), Vec::new())
        );
    }
}
