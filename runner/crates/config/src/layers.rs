//! Finds a setting in the first layer that has it: flag, variable, `hourhand.toml`, and the default of the
//! package (`HOURHAND_DEFAULT_<NAME>`).
//!
//! An unknown key in the file is an error. An empty variable counts as unset. White space at either end of a value is not
//! part of it: files with variables and secrets often have a line end too many.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use hourhand_handlers::manifest::{OperatorSettings, operator};
use hourhand_util::document::{TomlDocument, describe_type};
use hourhand_util::{file, text, units};
use toml::de::DeValue;

use crate::ValidationErrors;
use crate::settings::{self, SettingDeclaration};

/// The settings file in the working directory, which is read if it exists.
pub const FILE_DEFAULT: &str = "hourhand.toml";

/// Largest settings file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Tables of the file. They have no flags and no variables.
pub const TABLES: [&str; 3] = [CEILING_TABLE, SECRETS_TABLE, DATABASES_TABLE];
const CEILING_TABLE: &str = "ceiling";
const SECRETS_TABLE: &str = "secrets";
const DATABASES_TABLE: &str = "databases";

/// A setting that was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingValue {
    /// Its value.
    pub text: String,
    /// Its origin for messages: `--lease`, `HOURHAND_LEASE`, `hourhand.toml:3: lease`.
    pub origin: String,
}

/// The flags, variables and settings file of a process.
#[derive(Default, Clone)]
pub struct SettingLayers {
    flags: BTreeMap<&'static str, String>,
    variables: BTreeMap<String, String>,
    file: BTreeMap<&'static str, SettingValue>,
    /// The file's tables.
    operator: OperatorSettings,
    /// Problems of the file, such as unknown keys. They are reported with the wrong settings.
    file_problems: ValidationErrors,
    /// The file's path, if a flag or a variable gave one. Kept to read the file again.
    explicit_path: Option<String>,
    /// Where to look for [`FILE_DEFAULT`] otherwise. Empty for the working directory.
    settings_dir: PathBuf,
}

impl fmt::Debug for SettingLayers {
    /// Values may hold a password: only the keys are shown.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Layers")
            .field("flags", &self.flags.keys())
            .field("file", &self.file.keys())
            .finish()
    }
}

impl SettingLayers {
    /// Takes flags and variables. Other programs' variables are ignored.
    ///
    /// # Errors
    /// When a variable of Hourhand is not UTF-8.
    pub fn new(
        flags: BTreeMap<&'static str, String>,
        variables: impl IntoIterator<Item = (std::ffi::OsString, std::ffi::OsString)>,
    ) -> Result<Self, ValidationErrors> {
        let mut problems = ValidationErrors::default();
        let mut relevant = BTreeMap::new();
        for (key, value) in variables {
            let Some(key) = key.to_str() else {
                continue;
            };
            if !key.starts_with("HOURHAND_") && key != "REDIS_URL" {
                continue;
            }

            match value.into_string() {
                Ok(value) if value.trim().is_empty() => {}
                Ok(value) => {
                    relevant.insert(key.to_owned(), value.trim().to_owned());
                }
                Err(_) => problems.push(format!("{key}: expected UTF-8 text, got other bytes")),
            }
        }

        problems.into_result(Self {
            flags,
            variables: relevant,
            ..Self::default()
        })
    }

    /// Adds the settings file: `path`, or the one in `HOURHAND_CONFIG`, or [`FILE_DEFAULT`] in `dir`
    /// if it exists.
    ///
    /// # Errors
    /// When the file cannot be read or is not TOML. Unknown keys are reported when a setting is read.
    pub fn with_file(mut self, path: Option<&str>, dir: &Path) -> Result<Self, ValidationErrors> {
        self.explicit_path = path
            .map(str::to_owned)
            .or_else(|| self.variables.get("HOURHAND_CONFIG").cloned());
        self.settings_dir = dir.to_owned();

        let path = match &self.explicit_path {
            Some(path) => PathBuf::from(path),
            None => dir.join(FILE_DEFAULT),
        };
        // A dangling link, or one that this user may not follow, is an error and not a missing file.
        if self.explicit_path.is_none() && path.symlink_metadata().is_err() {
            return Ok(self);
        }

        let file_name = self.explicit_path.as_deref().unwrap_or(FILE_DEFAULT);
        let text = read_settings_file(&path).map_err(|error| {
            ValidationErrors::one(format!("{file_name}: cannot be read: {error}"))
        })?;
        let absolute_path = std::path::absolute(&path).unwrap_or(path);
        let file_dir = absolute_path.parent().unwrap_or(dir);
        let parsed = parse_settings_file(file_name, &text, file_dir)?;

        self.file = parsed.values;
        self.operator = parsed.operator;
        self.file_problems = parsed.problems;
        Ok(self)
    }

    /// The permission error, if one hides whether the working directory has a settings file.
    pub fn file_lookup_error(&self) -> Option<std::io::Error> {
        if self.explicit_path.is_some() {
            return None;
        }

        let default_path = self.settings_dir.join(FILE_DEFAULT);
        let error = default_path.symlink_metadata().err()?;
        (error.kind() == std::io::ErrorKind::PermissionDenied).then_some(error)
    }

    /// The same flags and variables, with the current file.
    ///
    /// # Errors
    /// As [`with_file`](Self::with_file).
    pub fn reread(&self) -> Result<Self, ValidationErrors> {
        let without_file = Self {
            flags: self.flags.clone(),
            variables: self.variables.clone(),
            ..Self::default()
        };
        without_file.with_file(self.explicit_path.as_deref(), &self.settings_dir)
    }

    /// Whether a settings file or its directory is named, or the file lies in the working directory.
    pub fn has_file(&self) -> bool {
        let is_named = self.explicit_path.is_some() || self.settings_dir != Path::new("");
        is_named || Path::new(FILE_DEFAULT).exists()
    }

    /// The keys that differ between the two, and `ceiling` if that table does.
    pub fn changed_keys(&self, other: &Self) -> Vec<&'static str> {
        let text = |layers: &Self, key| layers.find(key).map(|found| found.text);
        let mut changed = settings::keys();
        changed.retain(|key| text(self, *key) != text(other, *key));

        if self.operator.limits != other.operator.limits {
            changed.push(CEILING_TABLE);
        }
        changed
    }

    /// Operator limits, secrets and databases for all handlers.
    pub fn operator(&self) -> &OperatorSettings {
        &self.operator
    }

    /// Problems of the file, such as unknown keys.
    pub(super) fn file_problems(&self) -> &ValidationErrors {
        &self.file_problems
    }

    /// The setting, from the first layer that has it.
    pub fn find(&self, key: &'static str) -> Option<SettingValue> {
        self.find_chosen(key)
            .or_else(|| self.find_package_default(key))
    }

    /// The setting, if the user has chosen it.
    pub(super) fn find_chosen(&self, key: &'static str) -> Option<SettingValue> {
        self.find_outside_file(key)
            .or_else(|| self.file.get(key).cloned())
    }

    /// The setting, from its flag or its variable.
    pub(super) fn find_outside_file(&self, key: &'static str) -> Option<SettingValue> {
        let setting = declaration(key);
        if let Some(text) = self.flags.get(key) {
            return Some(SettingValue {
                text: text.trim().to_owned(),
                origin: setting.flag(),
            });
        }

        self.find_variable(&setting.variable())
    }

    pub(super) fn find_package_default(&self, key: &'static str) -> Option<SettingValue> {
        let variable = declaration(key).variable();
        self.find_variable(&variable.replacen("HOURHAND_", "HOURHAND_DEFAULT_", 1))
    }

    /// The names of the variables of Hourhand that are set, and `REDIS_URL` if it is.
    pub(super) fn variable_names(&self) -> impl Iterator<Item = &str> {
        self.variables.keys().map(String::as_str)
    }

    fn find_variable(&self, name: &str) -> Option<SettingValue> {
        Some(SettingValue {
            text: self.variables.get(name)?.clone(),
            origin: name.to_owned(),
        })
    }
}

fn declaration(key: &str) -> &'static SettingDeclaration {
    settings::find(key).unwrap_or_else(|| panic!("{key} is not declared in config/settings.rs"))
}

fn read_settings_file(path: &Path) -> Result<String, String> {
    let metadata = std::fs::metadata(path).map_err(|error| match path.read_link() {
        Ok(target) => format!("it is a link to {}: {error}", target.display()),
        Err(_) => error.to_string(),
    })?;
    if !metadata.is_file() {
        return Err("it is not a file".to_owned());
    }

    let bytes = file::read(path, FILE_BYTES_MAX).map_err(|error| error.to_string())?;
    Ok(text::decode_text(&bytes)?)
}

struct ParsedSettingsFile {
    values: BTreeMap<&'static str, SettingValue>,
    operator: OperatorSettings,
    problems: ValidationErrors,
}

/// `dir` is the directory of the file.
fn parse_settings_file(
    file_name: &str,
    text: &str,
    dir: &Path,
) -> Result<ParsedSettingsFile, ValidationErrors> {
    let table = TomlDocument::parse_table(text, file_name)?;
    let document = TomlDocument::new(file_name, text);
    let mut values = BTreeMap::new();
    let mut operator = OperatorSettings::default();

    for (key, value) in &table {
        let name: &str = key.get_ref();
        let item = document.item(name, key, value);
        if let Some(setting) = settings::find(name) {
            match to_flag_text(setting, value.get_ref()) {
                Ok(text) => {
                    let origin = item.origin();
                    values.insert(setting.key, SettingValue { text, origin });
                }
                Err(message) => {
                    item.report_error::<()>(&message);
                }
            }
            continue;
        }

        match name {
            CEILING_TABLE => operator.limits = operator::read_limits(item).unwrap_or_default(),
            SECRETS_TABLE => operator.secrets = operator::read_secrets(item).unwrap_or_default(),
            DATABASES_TABLE => {
                operator.databases = operator::read_databases(item, dir).unwrap_or_default();
            }
            _ if document.has_max_problems() => {}
            _ => document.report_at_key(key, &unknown_key_message(name)),
        }
    }

    let mut problems = document.take_problems();
    for problem in operator.exposed_url_problems() {
        problems.push(format!("{file_name}: {problem}"));
    }
    Ok(ParsedSettingsFile {
        values,
        operator,
        problems,
    })
}

fn unknown_key_message(name: &str) -> String {
    let keys = settings::keys().join(", ");
    let tables = TABLES.map(|table| format!("[{table}]")).join(", ");
    format!("unknown key {name:?}: expected one of {keys}, {tables}")
}

/// A value in the file as the text of a flag.
fn to_flag_text(setting: &SettingDeclaration, value: &DeValue<'_>) -> Result<String, String> {
    let is_list = setting.is_list();
    let expected = if is_list {
        "a list of texts"
    } else {
        "a text in quotes or a whole number"
    };
    let wrong_type = |got: &str| Err(format!("expected {expected}, got {got}"));

    match value {
        DeValue::String(text) => Ok(text.trim().to_owned()),
        DeValue::Integer(number) if !is_list => Ok(number.to_string()),
        DeValue::Float(number) if !is_list => match units::whole_digits(number.as_str()) {
            Some(digits) => Ok(digits.to_owned()),
            None => wrong_type(describe_type(value)),
        },
        DeValue::Array(items) if is_list => {
            let texts: Option<Vec<&str>> =
                items.iter().map(|item| item.get_ref().as_str()).collect();
            match texts {
                Some(texts) => Ok(texts.join(",")),
                None => wrong_type("a list with other things in it"),
            }
        }
        _ => wrong_type(describe_type(value)),
    }
}
