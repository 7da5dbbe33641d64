//! `--service`: gives a command the settings, the directories and the user of the installed systemd service.

mod env_file;
mod unit;

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use hourhand_admin::operate::exit::ActionError;
use hourhand_config::machine::MachineInfo;
use hourhand_config::{SettingLayers, StoreSettings, settings};
use hourhand_util::private_dir::{ROOT_UID, current_uid};
pub use hourhand_util::process_user::RootFileAccess;
use hourhand_util::process_user::UserAccount;

use self::unit::ServiceUnit;
use crate::print::output::print_note;

/// The prefix of the variables with the defaults of a package.
const DEFAULTS_PREFIX: &str = "HOURHAND_DEFAULT_";
/// Only the service's user can use these directories, so a member of its group keeps the member's own.
const PRIVATE_DIRECTORY_DEFAULTS: [&str; 2] =
    ["HOURHAND_DEFAULT_CACHE_DIR", "HOURHAND_DEFAULT_STATE_DIR"];

/// What a command needs besides the service's variables.
pub struct AdoptedService {
    /// Where the service looks for its settings file.
    pub(crate) settings_dir: PathBuf,
    /// The user who has started the command.
    pub(crate) caller: String,
}

/// Gives this process the variables of the service, and root's process also its user.
///
/// # Errors
/// When there is no service, or this user can't read its settings, or its cache for a command that needs it.
///
/// # Safety
/// The process must have only one thread, because this changes its environment.
pub unsafe fn adopt(
    access: RootFileAccess,
    needs_cache: bool,
) -> Result<AdoptedService, ActionError> {
    let caller = MachineInfo::read().user;
    let unit = ServiceUnit::read()?;
    if let Some(property) = &unit.unclear_property {
        return Err(ActionError::usage(format!(
            "--service: cannot tell which store the service uses, because of the unit's {property}: expected a plain \
             `hourhand run`, with its settings in hourhand.toml or /etc/hourhand/env. Move them there, or use --store in \
             place of --service"
        )));
    }
    let user = UserAccount::find(&unit.user).ok_or_else(|| {
        ActionError::usage(format!(
            "--service: expected the name of a user of this machine in the unit's User, got {:?}",
            unit.user
        ))
    })?;

    let is_root = current_uid() == ROOT_UID;
    let is_other_user = !is_root && current_uid() != user.uid;
    if is_other_user && needs_cache {
        return Err(ActionError::usage(
            "--service: only root can reach the versions that the service keeps: run this command with sudo",
        ));
    }

    let mut variables = read_variables(&unit)?;
    if is_other_user {
        variables.retain(|name, _| !PRIVATE_DIRECTORY_DEFAULTS.contains(&name.as_str()));
    }
    for name in overriding_variables(&variables) {
        print_note(&format!(
            "warning: your own {name} overrides the service's setting"
        ));
        variables.remove(&name);
    }

    // SAFETY: the caller guarantees that no other thread reads the environment.
    unsafe {
        env::remove_var("REDIS_URL");
        if is_root {
            env::remove_var("TMPDIR");
            env::set_var("HOME", &user.home);
            env::set_var("USER", &unit.user);
        }
        for (name, value) in &variables {
            env::set_var(name, value);
        }
    }

    if is_root && user.uid != ROOT_UID {
        user.become_user(access).map_err(|error| {
            ActionError::failed(format!(
                "--service: cannot become the user {}: {error}",
                unit.user
            ))
        })?;
    }
    Ok(AdoptedService {
        settings_dir: unit.working_dir,
        caller,
    })
}

/// Fails if the service's store or handlers are at a relative path, which would lead elsewhere from this directory.
pub(crate) fn check_absolute_paths(layers: &SettingLayers) -> Result<(), ActionError> {
    // The command itself reports a wrong setting.
    let store = StoreSettings::resolve(layers).ok();
    let store_file = store.as_ref().and_then(|store| store.url.file());
    let handlers = layers.find("handlers");
    let handlers_dir = handlers.as_ref().map(|setting| Path::new(&setting.text));

    for (key, path) in [("store", store_file), ("handlers", handlers_dir)] {
        let origin = match layers.find(key) {
            Some(setting) => setting.origin,
            None => format!("the default {key}"),
        };

        let is_flag = origin.starts_with("--");
        if !is_flag
            && let Some(path) = path
            && path.is_relative()
        {
            return Err(ActionError::usage(format!(
                "{origin}: expected an absolute path with --service, got {:?}",
                path.display().to_string()
            )));
        }
    }
    Ok(())
}

/// The variables that systemd would give the service now. Those of files override those of the unit.
fn read_variables(unit: &ServiceUnit) -> Result<BTreeMap<String, String>, ActionError> {
    let mut variables = unit.variables.clone();

    for file in &unit.env_files {
        match std::fs::read(&file.path) {
            Ok(bytes) => {
                let text = String::from_utf8_lossy(&bytes);
                if let Some(line) = env_file::skipped_setting(&text) {
                    return Err(ActionError::usage(format!(
                        "--service: {}:{line}: expected NAME=VALUE without `export`, because systemd skips any other line",
                        file.path.display()
                    )));
                }
                variables.extend(env_file::parse(&text));
            }
            Err(error) if error.kind() == ErrorKind::NotFound && file.is_optional => {}
            Err(error) => {
                return Err(ActionError::usage(format!(
                    "--service: cannot read {}, which may name the store: {error}. Run this command with sudo, or \
                     with --store in place of --service",
                    file.path.display()
                )));
            }
        }
    }

    if let Some(settings_file) = variables.get_mut("HOURHAND_CONFIG") {
        *settings_file = unit.working_dir.join(&settings_file).display().to_string();
    }
    Ok(variables)
}

/// The caller's variables that hold a setting, unless the service has the same value. They count like flags, because a
/// flag with a password becomes such a variable.
fn overriding_variables(of_service: &BTreeMap<String, String>) -> Vec<String> {
    let mut names = Vec::from_iter(settings::all().map(|setting| setting.variable()));
    names.push("HOURHAND_CONFIG".to_owned());

    names.retain(|name| {
        let own_value = env::var_os(name).filter(|value| !value.is_empty());
        own_value.is_some() && own_value.as_deref() != of_service.get(name).map(OsStr::new)
    });
    names
}

/// Whether the service runs on this machine, and this process doesn't have its settings.
pub(crate) fn runs_with_other_settings() -> bool {
    let has_package_defaults =
        env::vars_os().any(|(name, _)| name.to_string_lossy().starts_with(DEFAULTS_PREFIX));

    !has_package_defaults && ServiceUnit::read().is_ok_and(|unit| unit.is_active)
}

/// Explains a permission error under `--service`, which root doesn't expect.
pub fn print_rights_note() {
    print_note(
        "with --service, root's command runs as the service's user. Other users need sudo, or the service's group",
    );
}
