//! The unit of the installed service with its drop-ins, as `systemctl show` prints it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use hourhand_admin::operate::exit::ActionError;

const PROPERTIES: &str =
    "--property=LoadState,ActiveState,ExecStart,User,WorkingDirectory,Environment,EnvironmentFiles";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceUnit {
    is_installed: bool,
    pub(super) is_active: bool,
    /// Whether its command line has flags.
    pub(super) has_flags: bool,
    pub(super) user: String,
    pub(super) working_dir: PathBuf,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) env_files: Vec<PathBuf>,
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

            match property {
                _ if value.is_empty() => {}
                "LoadState" => unit.is_installed = value == "loaded",
                "ActiveState" => unit.is_active = ["active", "activating"].contains(&value),
                "ExecStart" => unit.has_flags = value.contains(" --"),
                "User" => value.clone_into(&mut unit.user),
                // The mark means that the directory may be missing.
                "WorkingDirectory" => unit.working_dir = value.trim_start_matches('!').into(),
                "Environment" => unit.variables = parse_assignments(value),
                "EnvironmentFiles" => {
                    let (path, _) = value.rsplit_once(" (ignore_errors=").unwrap_or((value, ""));
                    unit.env_files.push(path.into());
                }
                _ => {}
            }
        }
        unit
    }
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
        let variables = [
            ("HOURHAND_DEFAULT_STATE_DIR", "/var/lib/hourhand"),
            ("HOURHAND_NAME", "shop one"),
        ];

        assert_eq!(
            ServiceUnit::parse(properties),
            ServiceUnit {
                is_installed: true,
                is_active: false,
                has_flags: false,
                user: "hourhand".to_owned(),
                working_dir: "/etc/hourhand".into(),
                variables: variables
                    .map(|(name, value)| (name.into(), value.into()))
                    .into(),
                env_files: vec!["/etc/hourhand/env".into(), "/etc/shop (old)/env".into()],
            }
        );
        assert!(ServiceUnit::parse(&properties.replace(" run ", " run --lease 9s ")).has_flags);
    }

    #[test]
    fn a_missing_or_removed_service_is_not_installed() {
        for state in ["not-found", "masked"] {
            assert!(!ServiceUnit::parse(&format!("User=\nLoadState={state}\n")).is_installed);
        }
    }
}
