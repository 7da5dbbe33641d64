//! Finds a setting in the first layer that has it: flag, variable, `hourhand.toml`, `REDIS_URL` for the store, and the
//! default of the package (`HOURHAND_DEFAULT_<NAME>`).
//!
//! An unknown key in the file is an error. An empty variable counts as unset. White space at either end of a value is not
//! part of it: files with variables and secrets often have a line end too many.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use hourhand_handlers::manifest::{OperatorSettings, operator};
use hourhand_util::document::{Document, sort_of};
use hourhand_util::{file, text};
use toml::de::DeValue;

use crate::Problems;
use crate::settings::{self, Setting};

/// The settings file in the working directory, which is read if it exists.
pub const FILE_DEFAULT: &str = "hourhand.toml";

/// Largest settings file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Tables of the file. They have no flags and no variables.
pub const TABLES: [&str; 3] = ["ceiling", "secrets", "databases"];

/// A setting that was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// Its value.
    pub text: String,
    /// Its origin for messages: `--lease`, `HOURHAND_LEASE`, `hourhand.toml:3: lease`.
    pub origin: String,
}

/// The flags, variables and settings file of a process.
#[derive(Default, Clone)]
pub struct Layers {
    flags: BTreeMap<&'static str, String>,
    variables: BTreeMap<String, String>,
    file: BTreeMap<&'static str, Found>,
    /// The file's tables.
    operator: OperatorSettings,
    /// Problems of the file, such as unknown keys. They are reported with the wrong settings.
    file_problems: Problems,
    /// Where to read the file again: its name if it was given, and the working directory.
    source: (Option<String>, PathBuf),
}

impl fmt::Debug for Layers {
    /// Values may hold a password: only the keys are shown.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Layers")
            .field("flags", &self.flags.keys())
            .field("file", &self.file.keys())
            .finish()
    }
}

impl Layers {
    /// Takes flags and variables. Other programs' variables are ignored.
    ///
    /// # Errors
    /// When a variable of Hourhand is not UTF-8.
    pub fn new(
        flags: BTreeMap<&'static str, String>,
        variables: impl IntoIterator<Item = (std::ffi::OsString, std::ffi::OsString)>,
    ) -> Result<Self, Problems> {
        let mut problems = Problems::default();
        let mut ours = BTreeMap::new();
        for (key, value) in variables {
            let Some(key) = key
                .to_str()
                .filter(|k| k.starts_with("HOURHAND_") || *k == "REDIS_URL")
            else {
                continue;
            };
            match value.into_string() {
                Ok(value) if value.trim().is_empty() => {}
                Ok(value) => {
                    ours.insert(key.to_owned(), value.trim().to_owned());
                }
                Err(_) => problems.push(format!("{key}: expected UTF-8 text, got other bytes")),
            }
        }
        problems.or(Self {
            flags,
            variables: ours,
            ..Self::default()
        })
    }

    /// Adds the settings file: `named`, or the one in `HOURHAND_CONFIG`, or [`FILE_DEFAULT`] in `dir` if it exists.
    ///
    /// # Errors
    /// When the file cannot be read or is not TOML. Unknown keys are reported when a setting is read.
    pub fn with_file(mut self, named: Option<&str>, dir: &Path) -> Result<Self, Problems> {
        let named = named
            .map(str::to_owned)
            .or_else(|| self.variables.get("HOURHAND_CONFIG").cloned());
        self.source = (named.clone(), dir.to_owned());
        let path = named
            .as_ref()
            .map_or_else(|| dir.join(FILE_DEFAULT), PathBuf::from);
        let shown = named.as_deref().unwrap_or(FILE_DEFAULT);
        // A link that leads nowhere, or that this user may not follow, is a mistake and no missing file.
        if named.is_none() && path.symlink_metadata().is_err() {
            return Ok(self);
        }
        let text =
            read(&path).map_err(|e| Problems::one(format!("{shown}: cannot be read: {e}")))?;
        let parsed = parse(
            shown,
            &text,
            std::path::absolute(&path)
                .unwrap_or(path)
                .parent()
                .unwrap_or(dir),
        )?;
        (self.file, self.operator, self.file_problems) =
            (parsed.found, parsed.operator, parsed.problems);
        Ok(self)
    }

    /// Why it is unknown whether the working directory has a settings file.
    pub fn cannot_look(&self) -> Option<std::io::Error> {
        let (None, dir) = &self.source else {
            return None;
        };
        let error = dir.join(FILE_DEFAULT).symlink_metadata().err()?;
        (error.kind() == std::io::ErrorKind::PermissionDenied).then_some(error)
    }

    /// The same flags and variables, with the current file.
    ///
    /// # Errors
    /// As [`with_file`](Self::with_file).
    pub fn reread(&self) -> Result<Self, Problems> {
        let (named, dir) = &self.source;
        let bare = Self {
            flags: self.flags.clone(),
            variables: self.variables.clone(),
            ..Self::default()
        };
        bare.with_file(named.as_deref(), dir)
    }

    /// The keys that differ between the two, and `ceiling` if that table does.
    pub fn differences(&self, other: &Self) -> Vec<&'static str> {
        let text = |layers: &Self, key| layers.find(key).map(|found| found.text);
        let keys = settings::keys()
            .into_iter()
            .filter(|key| text(self, key) != text(other, key));
        keys.chain((self.operator.limits != other.operator.limits).then_some(TABLES[0]))
            .collect()
    }

    /// Operator limits, secrets and databases for all handlers.
    pub fn operator(&self) -> &OperatorSettings {
        &self.operator
    }

    /// Problems of the file, such as unknown keys.
    pub(super) fn file_problems(&self) -> &Problems {
        &self.file_problems
    }

    /// The setting, from the first layer that has it.
    pub fn find(&self, key: &'static str) -> Option<Found> {
        let setting = settings::find(key)
            .unwrap_or_else(|| panic!("{key} is not declared in config/settings.rs"));
        if let Some(text) = self.flags.get(key) {
            return Some(Found {
                text: text.trim().to_owned(),
                origin: setting.flag(),
            });
        }
        let variable = setting.variable();
        if let Some(text) = self.variables.get(&variable) {
            return Some(Found {
                text: text.clone(),
                origin: variable,
            });
        }
        if let Some(found) = self.file.get(key) {
            return Some(found.clone());
        }
        let shared = (key == "store").then(|| "REDIS_URL".to_owned());
        let packaged = variable.replacen("HOURHAND_", "HOURHAND_DEFAULT_", 1);
        shared.into_iter().chain([packaged]).find_map(|origin| {
            let text = self.variables.get(&origin)?.clone();
            Some(Found { text, origin })
        })
    }
}

fn read(path: &Path) -> Result<String, String> {
    let facts = std::fs::metadata(path).map_err(|error| match path.read_link() {
        Ok(target) => format!("it is a link to {}: {error}", target.display()),
        Err(_) => error.to_string(),
    })?;
    if !facts.is_file() {
        return Err("it is not a file".to_owned());
    }
    text::decoded(&file::read(path, FILE_BYTES_MAX).map_err(|e| e.to_string())?)
}

/// The contents of a file.
struct Parsed {
    found: BTreeMap<&'static str, Found>,
    operator: OperatorSettings,
    problems: Problems,
}

/// `dir` is the directory of the file.
fn parse(shown: &str, text: &str, dir: &Path) -> Result<Parsed, Problems> {
    let table = Document::table(text, shown)?;
    let document = Document::new(shown, text);
    let mut found = BTreeMap::new();
    let mut operator = OperatorSettings::default();
    for (key, value) in &table {
        let name: &str = key.get_ref();
        let item = document.item(name, key, value);
        if let Some(setting) = settings::find(name) {
            match text_of(setting, value.get_ref()) {
                Ok(text) => {
                    _ = found.insert(
                        setting.key,
                        Found {
                            text,
                            origin: item.origin(),
                        },
                    )
                }
                Err(message) => _ = item.wrong::<()>(&message),
            }
        } else if name == TABLES[0] {
            operator.limits = operator::read_limits(item).unwrap_or_default();
        } else if name == TABLES[1] {
            operator.secrets = operator::read_secrets(item).unwrap_or_default();
        } else if name == TABLES[2] {
            operator.databases = operator::read_databases(item, dir).unwrap_or_default();
        } else if !document.is_full() {
            let allowed = [
                settings::keys().join(", "),
                TABLES.map(|table| format!("[{table}]")).join(", "),
            ]
            .join(", ");
            document.stray(
                key,
                &format!("unknown key {name:?}: expected one of {allowed}"),
            );
        }
    }
    let mut problems = document.problems();
    problems.0.extend(
        operator
            .exposed_urls()
            .map(|problem| format!("{shown}: {problem}")),
    );
    Ok(Parsed {
        found,
        operator,
        problems,
    })
}

/// A value in the file as the text of a flag.
fn text_of(setting: &Setting, value: &DeValue<'_>) -> Result<String, String> {
    let list = setting.is_list();
    let got = match value {
        DeValue::String(text) => return Ok(text.trim().to_owned()),
        DeValue::Integer(number) if !list => return Ok(number.to_string()),
        DeValue::Float(number) if !list => {
            match hourhand_util::units::whole_digits(number.as_str()) {
                Some(digits) => return Ok(digits.to_owned()),
                None => sort_of(value),
            }
        }
        DeValue::Array(items) if list => {
            let texts: Option<Vec<&str>> = items.iter().map(|i| i.get_ref().as_str()).collect();
            match texts {
                Some(texts) => return Ok(texts.join(",")),
                None => "a list with other things in it",
            }
        }
        other => sort_of(other),
    };
    Err(format!(
        "expected {}, got {got}",
        if list {
            "a list of texts"
        } else {
            "a text in quotes or a whole number"
        }
    ))
}
