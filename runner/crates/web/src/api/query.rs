//! The parameters of a request.

use std::str::FromStr;

use url::form_urlencoded;

use super::ApiError;

/// The parameters of a URL's query string. Only `meta` may occur more than once.
pub(crate) struct QueryParams(Vec<(String, String)>);

impl QueryParams {
    /// Parses a query string that may have the `known` parameters.
    ///
    /// # Errors
    /// When a parameter is unknown or repeated.
    pub(crate) fn parse(text: &str, known: &[&str]) -> Result<Self, ApiError> {
        let mut params: Vec<(String, String)> = Vec::new();
        for (name, value) in form_urlencoded::parse(text.as_bytes()) {
            if !known.contains(&&*name) {
                let expected = match known {
                    [] => "none".to_owned(),
                    names => format!("one of {}", names.join(", ")),
                };
                return Err(ApiError::bad_request(format!(
                    "unknown parameter {name:?}: expected {expected}"
                )));
            }
            if name != "meta" && params.iter().any(|(other, _)| *other == name) {
                return Err(ApiError::bad_request(format!(
                    "{name}: expected once, got it twice"
                )));
            }
            params.push((name.into_owned(), value.into_owned()));
        }
        Ok(Self(params))
    }

    /// A copy with some parameters changed. An empty value removes its parameter.
    pub(crate) fn with(&self, changed: &[(&str, &str)]) -> Self {
        let mut pairs = self.pairs();
        pairs.retain(|(name, _)| changed.iter().all(|(other, _)| other != name));
        let added = changed.iter().filter(|(_, value)| !value.is_empty());

        let owned = pairs
            .iter()
            .chain(added)
            .map(|&(name, value)| (name.to_owned(), value.to_owned()));
        Self(owned.collect())
    }

    pub(crate) fn pairs(&self) -> Vec<(&str, &str)> {
        self.0
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect()
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(move |(given, _)| given == name)
            .map(|(_, value)| value.as_str())
    }

    /// The parsed value. An empty one is an error and never means all: most likely a program's
    /// variable is not set.
    ///
    /// # Errors
    /// When it cannot be parsed.
    pub(crate) fn parsed<T: FromStr<Err: std::fmt::Display>>(
        &self,
        name: &str,
    ) -> Result<Option<T>, ApiError> {
        let Some(text) = self.text(name) else {
            return Ok(None);
        };
        if text.trim().is_empty() {
            return Err(ApiError::bad_request(format!(
                "{name}: empty: leave it out for all"
            )));
        }

        text.parse()
            .map(Some)
            .map_err(|error| ApiError::in_param(name, error))
    }
}
