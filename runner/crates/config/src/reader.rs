//! Reads settings from the layers, and collects their problems.

use std::fmt::Display;

use hourhand_util::problems::truncate_middle;

use crate::{SettingLayers, ValidationErrors, settings};

pub(super) struct SettingsReader<'a> {
    pub(super) layers: &'a SettingLayers,
    pub(super) problems: ValidationErrors,
}

impl<'a> SettingsReader<'a> {
    pub(super) fn new(layers: &'a SettingLayers) -> Self {
        Self {
            layers,
            problems: layers.file_problems().clone(),
        }
    }

    /// The setting, or its default. A wrong value is added to the problems, and the default replaces it.
    pub(super) fn get_or_default<T, E: Display>(
        &mut self,
        key: &'static str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> T {
        self.get(key, &parse).unwrap_or_else(|| {
            let default = settings::find(key).expect("it is declared").default;
            parse(default).unwrap_or_else(|error| panic!("the default of {key}: {error}"))
        })
    }

    /// The setting, if it was given. A wrong value is added to the problems.
    pub(super) fn get<T, E: Display>(
        &mut self,
        key: &'static str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        let found = self.layers.find(key)?;
        match parse(&found.text) {
            Ok(value) => Some(value),
            Err(error) => {
                self.problems.push(format!(
                    "{}: {}",
                    found.origin,
                    truncate_middle(error.to_string())
                ));
                None
            }
        }
    }

    /// The origin of the setting, if it was given.
    pub(super) fn origin(&self, key: &'static str) -> Option<String> {
        self.layers.find(key).map(|found| found.origin)
    }

    pub(super) fn is_set_by_flag(&self, key: &'static str) -> bool {
        self.origin(key)
            .is_some_and(|origin| origin.starts_with("--"))
    }
}
