//! The unit of the installed service with its drop-ins, as `systemctl show` prints it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use hourhand_admin::operate::exit::ActionError;

const PROPERTIES: &str = "--property=LoadState,ActiveState,ExecStart,User,WorkingDirectory,Environment,EnvironmentFiles,\
     PassEnvironment,UnsetEnvironment,RootDirectory,RootImage";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceUnit {
    is_installed: bool,
    pub(super) is_active: bool,
    /// The first property that can change the service's settings in a way that this command can't follow.
    pub(super) unclear_property: Option<String>,
    pub(super) user: String,
    pub(super) working_dir: PathBuf,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) env_files: Vec<EnvironmentFile>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct EnvironmentFile {
    pub(super) path: PathBuf,
    /// Whether the service starts without it.
    pub(super) is_optional: bool,
}

impl ServiceUnit {
    pub(super) fn read() -> Result<Self, ActionError> {
        let no_service = |reason: &str| {
            ActionError::usage(format!(
                "--service: expected the systemd service hourhand on this machine, but {reason}. Leave out --service, \
                 and name the store with --store"
            ))
        };

        let output = Command::new("systemctl")
            .args(["show", "hourhand", PROPERTIES])
            .output()
            .map_err(|error| no_service(&format!("systemctl doesn't start: {error}")))?;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            let first_line = message.lines().next().unwrap_or_default();
            return Err(no_service(&format!("systemctl fails with {first_line:?}")));
        }

        let unit = Self::parse(&String::from_utf8_lossy(&output.stdout));
        if !unit.is_installed {
            return Err(no_service("it isn't installed"));
        }
        Ok(unit)
    }

    fn parse(properties: &str) -> Self {
        let mut unit = Self {
            user: "root".to_owned(),
            working_dir: "/".into(),
            ..Self::default()
        };

        for line in properties.lines() {
            let Some((property, value)) = line.split_once('=') else {
                continue;
            };

            if unit.unclear_property.is_none() && is_unclear(property, value) {
                unit.unclear_property = Some(property.to_owned());
            }

            match property {
                _ if value.is_empty() => {}
                "LoadState" => unit.is_installed = value == "loaded",
                "ActiveState" => unit.is_active = ["active", "activating"].contains(&value),
                "User" => value.clone_into(&mut unit.user),
                // The mark means that the directory may be missing.
                "WorkingDirectory" => unit.working_dir = value.trim_start_matches('!').into(),
                "Environment" => unit.variables = parse_assignments(value),
                "EnvironmentFiles" => {
                    let (path, ignores_errors) =
                        value.rsplit_once(" (ignore_errors=").unwrap_or((value, ""));
                    unit.env_files.push(EnvironmentFile {
                        path: path.into(),
                        is_optional: ignores_errors == "yes)",
                    });
                }
                _ => {}
            }
        }
        unit
    }
}

fn is_unclear(property: &str, value: &str) -> bool {
    match property {
        _ if value.is_empty() => false,
        // Flags, variables that expand to flags, and wrapper scripts can all name a store.
        "ExecStart" => !is_plain_run(value),
        "EnvironmentFiles" => value.contains(['*', '?', '[']),
        "PassEnvironment" | "UnsetEnvironment" => value.contains("HOURHAND_"),
        "RootDirectory" | "RootImage" => true,
        _ => false,
    }
}

/// Whether the command line in an `ExecStart` property is just `hourhand run`.
fn is_plain_run(exec_start: &str) -> bool {
    let mut fields = exec_start.split(" ; ");
    let command_line = fields.find_map(|field| field.strip_prefix("argv[]="));
    let program = command_line.and_then(|line| line.strip_suffix(" run"));

    let Some(program) = program.filter(|program| !program.contains(' ')) else {
        return false;
    };

    // The name may end in a version.
    let name = program.rsplit('/').next().unwrap_or_default();
    name.trim_end_matches(|c: char| c.is_ascii_digit() || "-_.".contains(c)) == "hourhand"
}

/// Parses words of the form `NAME=value`, which are quoted as for a shell.
fn parse_assignments(text: &str) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for word in shlex::Shlex::new(text) {
        if let Some((name, value)) = word.split_once('=') {
            variables.insert(name.to_owned(), value.to_owned());
        }
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_properties_of_a_unit_with_a_drop_in_are_read() {
        let properties = "\
ExecStart={ path=/usr/bin/hourhand ; argv[]=/usr/bin/hourhand run ; ignore_errors=no ; pid=7 }
Environment=HOURHAND_DEFAULT_STATE_DIR=/var/lib/hourhand \"HOURHAND_NAME=shop one\"
EnvironmentFiles=/etc/hourhand/env (ignore_errors=yes)
EnvironmentFiles=/etc/shop (old)/env (ignore_errors=no)
WorkingDirectory=/etc/hourhand
User=hourhand
LoadState=loaded
ActiveState=inactive
";
        let file = |path: &str, is_optional| EnvironmentFile {
            path: path.into(),
            is_optional,
        };
        let variables = [
            ("HOURHAND_DEFAULT_STATE_DIR", "/var/lib/hourhand"),
            ("HOURHAND_NAME", "shop one"),
        ];

        assert_eq!(
            ServiceUnit::parse(properties),
            ServiceUnit {
                is_installed: true,
                is_active: false,
                unclear_property: None,
                user: "hourhand".to_owned(),
                working_dir: "/etc/hourhand".into(),
                variables: variables
                    .map(|(name, value)| (name.into(), value.into()))
                    .into(),
                env_files: vec![
                    file("/etc/hourhand/env", true),
                    file("/etc/shop (old)/env", false)
                ],
            }
        );
    }

    #[test]
    fn what_can_name_another_store_unseen_is_unclear() {
        for line in [
            "ExecStart={ path=/usr/bin/hourhand ; argv[]=/usr/bin/hourhand run --lease 9s ; pid=7 }",
            "ExecStart={ path=/usr/bin/hourhand ; argv[]=/usr/bin/hourhand run $OPTIONS ; pid=7 }",
            "ExecStart={ path=/usr/bin/vault ; argv[]=/usr/bin/vault exec /usr/bin/hourhand run ; pid=7 }",
            "ExecStart={ path=/opt/start.sh ; argv[]=/opt/start.sh run ; pid=7 }",
            "EnvironmentFiles=/etc/hourhand/env.d/*.conf (ignore_errors=yes)",
            "PassEnvironment=LANG HOURHAND_STORE",
            "RootDirectory=/srv/jail",
        ] {
            let (property, _) = line.split_once('=').expect("a property");
            let unclear = ServiceUnit::parse(line).unclear_property;
            assert_eq!(unclear.as_deref(), Some(property), "{line}");
        }
    }

    #[test]
    fn a_missing_or_removed_service_is_not_installed() {
        for state in ["not-found", "masked"] {
            assert!(!ServiceUnit::parse(&format!("User=\nLoadState={state}\n")).is_installed);
        }
    }
}
