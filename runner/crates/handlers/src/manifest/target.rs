//! The servers that a manifest names: by their address, or by a variable of the runner that has it.

use hourhand_sandbox::grants::{HttpAllowSettings, OriginPattern, WebhookUrl};
use hourhand_util::document::LocatedTomlValue;

use super::effective::GrantResolver;
use super::{RuntimeOperatorSettings, read_variable_name};

/// Stands for a URL whose variable is not set. No name in this zone resolves.
pub(super) const UNSET_URL: &str = "http://unset.invalid/";

pub(super) const EXPECTED_URL: &str = "a URL in quotes, or { env = \"NAME\" }";

/// An entry of `allow.http`, or the `to` of a secret.
#[derive(Debug, Clone, PartialEq)]
pub enum RequestedTarget {
    /// An address or a pattern.
    Origin(OriginPattern),
    /// The server of the URL in this variable of the runner.
    Variable(String),
}

impl RequestedTarget {
    pub(super) fn read(item: LocatedTomlValue<'_>) -> Option<Self> {
        if item.is_table() {
            read_url_variable(item).map(Self::Variable)
        } else {
            HttpAllowSettings::read_target(item).map(Self::Origin)
        }
    }

    /// Whether a manifest that allows this target may send a secret to the other one.
    pub(super) fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Origin(own), Self::Origin(other)) => own.covers(other),
            _ => self == other,
        }
    }
}

/// Reads `{ env = "NAME" }`.
pub(super) fn read_url_variable(item: LocatedTomlValue<'_>) -> Option<String> {
    let keys = item.table_reader(EXPECTED_URL)?;
    let name = keys.take("env", read_variable_name);
    let has_env = keys.contains("env");
    keys.report_unknown_keys();

    if !has_env {
        return item.report_error(&format!("expected {EXPECTED_URL}, got no env"));
    }
    name
}

impl GrantResolver<'_> {
    /// The URL in a variable, for this key of the manifest `file`. Without one the handler doesn't load, so that its jobs wait.
    pub(super) fn resolve_url_variable(
        &mut self,
        name: &String,
        file: &str,
        key: &str,
    ) -> Option<WebhookUrl> {
        let RuntimeOperatorSettings {
            limits,
            environment,
            secrets,
            uses_placeholders,
            is_offline,
            runs_no_jobs,
            ..
        } = self.operator;
        let may_be_unset = *runs_no_jobs
            || *uses_placeholders
            || *is_offline
            || secrets.values().any(Option::is_none);

        let url = match environment.get(name) {
            Some(text) => {
                WebhookUrl::parse(text.trim()).map_err(|reason| format!("{name}: {reason}"))
            }
            None if !limits.env.contains(name) && !uses_placeholders => Err(format!(
                "expected a variable that [ceiling] env in hourhand.toml lists, got {name}: add it there"
            )),
            None if may_be_unset => {
                self.narrower.note(&format!(
                    "{key}: {name} is not set here, and a runner needs it"
                ));
                WebhookUrl::parse(UNSET_URL).map_err(|error| error.to_string())
            }
            None => Err(format!(
                "expected a URL in {name}, which is not set: set it, and restart the runner"
            )),
        };

        if let Err(reason) = &url {
            self.problems.push(format!("{file}: {key}: {reason}"));
        }
        url.ok()
    }
}
