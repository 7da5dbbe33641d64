//! The table `[webhook]`, which makes a manifest a handler by itself, and the grant that follows from it.

use hourhand_sandbox::grants::{
    Grants, OriginPattern, SecretGrant, SecretText, WebhookEndpointSettings, WebhookUrl,
};
use hourhand_util::document::LocatedTomlValue;
use ipnet::IpNet;

use super::effective::GrantResolver;
use super::granted::{SecretGrantDecision, is_excluded};
use super::target::{EXPECTED_URL, RequestedTarget, UNSET_URL, read_url_variable};
use super::{CONCURRENCY_MAX, Manifest, RequestedSecret, is_printable_ascii, missing_keys, secret};

/// The private networks that a webhook reaches unless the operator lists some. Link-local addresses are left out, because
/// clouds serve metadata there. The sandbox refuses the metadata addresses within these networks.
const DEFAULT_PRIVATE_NETWORKS: [&str; 7] = [
    "127.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "::1/128",
    "fc00::/7",
];
/// The last labels of names that usually lead to private addresses.
const PRIVATE_ZONES: [&str; 4] = ["localhost", "local", "internal", "svc"];
/// The maximum number of secrets that sign a request.
const SECRETS_MAX: usize = 4;
/// The maximum total size of the names and values in `headers`, in bytes.
const HEADERS_BYTES_MAX: usize = 8 << 10;

/// The table `[webhook]`.
#[derive(Debug, Clone, PartialEq)]
pub struct WebhookSettings {
    url: WebhookUrlSource,
    pub(super) secrets: Vec<RequestedSecret>,
    headers: Vec<(String, String)>,
    /// `None` is valid only in a version that is already kept or released, where it means `false`.
    pub(crate) requires_outcome: Option<bool>,
    parallel: Option<u32>,
}

#[derive(Debug, Clone, PartialEq)]
enum WebhookUrlSource {
    Literal(WebhookUrl),
    /// The name of a variable of the runner.
    Variable(String),
}

impl WebhookSettings {
    /// The targets that its `[allow.secrets]` may name.
    pub(super) fn targets(&self) -> Vec<RequestedTarget> {
        match &self.url {
            WebhookUrlSource::Literal(url) => vec![RequestedTarget::Origin(url.origin.clone())],
            WebhookUrlSource::Variable(name) => ["http://*:*", "https://*:*"]
                .into_iter()
                .flat_map(OriginPattern::parse)
                .map(RequestedTarget::Origin)
                .chain([RequestedTarget::Variable(name.clone())])
                .collect(),
        }
    }
}

pub(super) fn read(item: LocatedTomlValue<'_>) -> Option<WebhookSettings> {
    let keys = item.table_reader("a table, as in [webhook]")?;
    let url = keys.take("url", read_url);
    let secrets = keys.take("secret", read_secrets);
    let headers = keys.take("headers", read_headers).unwrap_or_default();
    let requires_outcome = keys.take("require_outcome", |item| item.boolean());
    let parallel = keys.take("parallel", |item| item.whole_u32(1..=CONCURRENCY_MAX));
    let missing = missing_keys(&keys, &["url", "secret"]);
    keys.report_unknown_keys();

    if !missing.is_empty() {
        return item.report_error(&format!(
            "expected url and secret, got no {}. If the file is no handler, move it to another directory",
            missing.join(" and no ")
        ));
    }

    Some(WebhookSettings {
        url: url?,
        secrets: secrets?,
        headers,
        requires_outcome,
        parallel,
    })
}

fn read_url(item: LocatedTomlValue<'_>) -> Option<WebhookUrlSource> {
    if item.is_table() {
        return read_url_variable(item).map(WebhookUrlSource::Variable);
    }
    item.parsed(EXPECTED_URL, WebhookUrl::parse)
        .map(WebhookUrlSource::Literal)
}

/// A manifest only names its secrets. If it could read variables and files, it would get around the operator's limits.
fn read_secrets(item: LocatedTomlValue<'_>) -> Option<Vec<RequestedSecret>> {
    const HINT: &str = "the name of a secret that hourhand.toml defines, as in [secrets] shop = { env = \"SHOP_SECRET\" }";

    let read_secret = |item: LocatedTomlValue<'_>| {
        let text = item.text(HINT)?;
        // Rejected here, because later messages would quote the secret as a name.
        if text.starts_with("whsec_") {
            return item.report_error(&format!("expected {HINT}, got a secret itself"));
        }
        let name = secret::validate_name(&item, text)?;
        Some(secret::readable_secret(name, &item))
    };

    let secrets = if item.is_list() {
        item.list("a list of names", read_secret)?
    } else {
        vec![read_secret(item)?]
    };
    if !(1..=SECRETS_MAX).contains(&secrets.len()) {
        return item.report_error(&format!(
            "expected 1 to {SECRETS_MAX} secrets, got {}",
            secrets.len()
        ));
    }

    Some(secrets)
}

fn read_headers(item: LocatedTomlValue<'_>) -> Option<Vec<(String, String)>> {
    let headers = item
        .table_reader("a table such as { x-tenant = \"shop\" }")?
        .read_entries(read_header);

    let bytes: usize = headers
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    if bytes > HEADERS_BYTES_MAX {
        return item.report_error(&format!(
            "expected at most {HEADERS_BYTES_MAX} bytes, got {bytes}"
        ));
    }

    Some(headers)
}

fn read_header(name: &str, entry: LocatedTomlValue<'_>) -> Option<(String, String)> {
    let name = match secret::parse_header_name(name) {
        Ok(name) => name,
        Err(message) => return entry.report_error(&message),
    };
    if WebhookEndpointSettings::HEADERS.contains(&name.as_str()) {
        return entry.report_error(&format!(
            "expected another header than {name}, which the runner sets"
        ));
    }

    let value = entry.text("a text in quotes ([allow.secrets] puts a secret into a header)")?;
    if !value.bytes().all(is_printable_ascii) {
        return entry.report_error("expected printable ASCII, got other characters");
    }

    Some((name, value.to_owned()))
}

/// Whether the host is a name like `localhost`, or that of a container or a service of a cluster.
fn looks_private(host: &str) -> bool {
    let is_ipv6 = host.contains(':');
    let zone = host.rsplit_once('.').map(|(_, zone)| zone);

    !is_ipv6 && zone.is_none_or(|zone| PRIVATE_ZONES.contains(&zone))
}

impl GrantResolver<'_> {
    /// The URL of the manifest's webhook. `None` if there is no webhook, or a problem with its variable.
    pub(super) fn resolve_webhook_url(&mut self, manifest: &Manifest) -> Option<WebhookUrl> {
        match &manifest.webhook.as_ref()?.url {
            WebhookUrlSource::Literal(url) => Some(url.clone()),
            WebhookUrlSource::Variable(name) => {
                self.resolve_url_variable(name, &manifest.file, "webhook.url")
            }
        }
    }

    /// Adds the webhook to the other grants. If the operator excludes its URL or a secret, the handler doesn't serve, so
    /// that its jobs wait.
    pub(super) fn add_webhook(
        &mut self,
        manifest: &Manifest,
        url: &WebhookUrl,
        grants: &mut Grants,
    ) {
        let Some(webhook) = &manifest.webhook else {
            return;
        };
        let limits = &self.operator.limits;

        if limits.private_networks.is_none() && !self.operator.is_for_releases {
            grants.http.private = DEFAULT_PRIVATE_NETWORKS
                .iter()
                .flat_map(|network| network.parse::<IpNet>())
                .collect();
        }
        self.check_webhook_is_reachable(&manifest.file, url, grants);

        // The job's only request may take as long as the job.
        if manifest.allow.http.timeout_ms.is_none()
            && let Some(job_timeout_ms) = manifest.timeout_ms
        {
            let max_ms = limits.allow.http.timeout_ms.unwrap_or(job_timeout_ms);
            grants.http.timeout_ms = job_timeout_ms.min(max_ms);
        }

        // The request's body nests the payload under `payload`.
        for pointer in &manifest.record_without {
            grants.hidden_pointers.push(format!("/payload{pointer}"));
        }

        for request in webhook.secrets.iter().chain(&manifest.allow.secrets) {
            let RequestedSecret { name, location, .. } = request;
            if is_excluded(limits.allow.secrets.as_deref(), name) {
                self.problems.push(format!(
                    "{location}: {name} is not allowed by [ceiling.allow] secrets"
                ));
            }
        }

        let signing_secrets = self.grant_signing_secrets(&webhook.secrets, grants);
        let grant = WebhookEndpointSettings {
            url: url.clone(),
            headers: webhook.headers.clone(),
            secrets: signing_secrets,
            requires_outcome: webhook.requires_outcome.unwrap_or(false),
            parallel: webhook.parallel,
        };
        grants.webhook = Some(grant.into());
    }

    /// Adds a problem or a note if the HTTP grant denies requests to `url`, or probably does.
    fn check_webhook_is_reachable(&mut self, file: &str, url: &WebhookUrl, grants: &Grants) {
        if grants.http.allow.is_empty() && url.to_string() != UNSET_URL {
            let origin = &url.origin;
            self.problems.push(format!(
                "{file}: webhook.url: {origin} is not allowed by [ceiling.allow] http"
            ));
        }

        let host = &url.origin.host;
        let is_release = self.operator.is_for_releases;
        if url.is_denied_by(&grants.http) {
            let denied = format!(
                "webhook.url: {host} is not public, so every attempt is denied: [ceiling] private must have it, and \
                 [ceiling.allow] http, if set, must name it without *"
            );
            // Such a release doesn't load, so that its deploy fails and no job dies of it.
            if is_release && !self.operator.uses_placeholders {
                self.problems.push(format!("{file}: {denied}"));
            } else {
                self.narrower.note(&denied);
            }
        } else if is_release && grants.http.private.is_empty() && looks_private(host) {
            self.narrower.note(&format!(
                "webhook.url: unless {host} has a public address, every attempt is denied: add its network to \
                 [ceiling] private"
            ));
        }
    }

    /// Returns the valid secrets that sign requests. Also adds each secret to `grants.secrets`, so
    /// that the scrubber hides it.
    fn grant_signing_secrets(
        &mut self,
        requests: &[RequestedSecret],
        grants: &mut Grants,
    ) -> Vec<SecretText> {
        let mut signing_secrets = Vec::new();
        for request in requests {
            let SecretGrantDecision::Granted(value) = self.look_up_secret(request) else {
                continue;
            };
            let value = value.map(SecretText::without_line_end);

            if !self.operator.uses_placeholders
                && let Some(value) = &value
            {
                match WebhookEndpointSettings::signing_key(value) {
                    Ok(_) => signing_secrets.push(value.clone()),
                    Err(message) => self
                        .problems
                        .push(format!("{}: {}: {message}", request.location, request.name)),
                }
            }

            grants.secrets.push(SecretGrant {
                name: request.name.clone(),
                value: value.unwrap_or_else(|| SecretText(String::new())),
                readable: false,
                injections: Vec::new(),
            });
        }

        signing_secrets
    }
}
