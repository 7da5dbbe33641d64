//! Computes a handler's grants: its manifest's `[allow]`, narrowed by the operator's limits and by what the module requests.

use std::collections::BTreeMap;

use hourhand_core::aliases::KindAliases;
use hourhand_core::names::Name;
use hourhand_sandbox::grants::{
    CertificateGrant, ClientCertificate, DirGrant, Grants, HttpGrant, OriginPattern, SecretGrant,
    SecretHeader, SecretText, WebhookUrl, intersect_grants,
};
use hourhand_sql::DatabaseGrant;

use super::effective::GrantResolver;
use super::{
    EnvVarSource, Manifest, ManifestGrants, RequestedSecret, RequestedTarget,
    RuntimeOperatorSettings, is_printable_ascii,
};

/// Whether a handler gets a secret that its manifest requests.
pub(super) enum SecretGrantDecision {
    /// The value is `None` for commands that run no jobs.
    Granted(Option<SecretText>),
    Denied,
}

impl GrantResolver<'_> {
    pub(crate) fn resolve_grants(&mut self, manifest: &Manifest) -> Grants {
        let allow = &manifest.allow;
        let limits = &self.operator.limits;
        let ceiling = &limits.allow;
        let requested = self.module_requests;

        let private = limits.private_networks.as_deref().unwrap_or_default();
        let webhook_url = self.resolve_webhook_url(manifest);
        let mut http_rule = allow.http.clone();
        let mut url_secrets = Vec::new();
        for name in &allow.http_variables {
            if let Some(url) = self.resolve_url_variable(name, &manifest.file, "allow.http") {
                url_secrets.extend(url.query_secrets(name));
                http_rule.targets.get_or_insert_default().push(url.origin);
            }
        }
        if let Some(url) = &webhook_url {
            http_rule.targets = Some(vec![url.origin.clone()]);
        }
        let http = http_rule.grant(
            &ceiling.http,
            private,
            requested.http.as_deref(),
            &mut self.narrower,
        );
        let env = self.grant_env(allow);

        let mut secrets = Vec::new();
        let mut certificates = Vec::new();
        for request in &allow.secrets {
            let SecretGrantDecision::Granted(value) = self.look_up_secret(request) else {
                continue;
            };
            certificates.extend(self.grant_certificate(request, value.as_ref(), &http));
            secrets.extend(self.grant_secret(request, value, &http));
        }

        let mut grants = Grants {
            env,
            secrets,
            former_secrets: Vec::new(),
            url_secrets,
            certificates,
            state: allow
                .state
                .grant(&ceiling.state, requested.state, &mut self.narrower),
            enqueue: allow.enqueue.grant(
                &ceiling.enqueue,
                requested.enqueue.as_deref(),
                &mut self.narrower,
            ),
            sql: self.grant_databases(allow),
            dirs: allow
                .dirs
                .iter()
                .filter(|dir| self.check_dir(dir))
                .cloned()
                .collect(),
            hidden_pointers: manifest.record_without.clone(),
            webhook: None,
            aliases: KindAliases::default(),
            manifest: (!manifest.file.is_empty()).then(|| manifest.file.clone()),
            http,
        };
        if let Some(url) = &webhook_url {
            self.add_webhook(manifest, url, &mut grants);
        }
        self.add_former_secrets(&mut grants);

        for name in self.module_requests.secrets.iter().flatten() {
            if !allow.secrets.iter().any(|request| request.name == *name) {
                self.narrower
                    .note_ungranted("allow.secrets", &format!("the secret {name}"));
            }
        }

        grants
    }

    /// Adds the values that the granted secrets had before a rotation, which are still scrubbed.
    fn add_former_secrets(&self, grants: &mut Grants) {
        for secret in &grants.secrets {
            let Some(values) = self.operator.former_secrets.get(&secret.name) else {
                continue;
            };
            for value in values {
                grants.former_secrets.push(SecretGrant {
                    value: value.clone(),
                    ..secret.clone()
                });
            }
        }
    }

    fn grant_databases(&mut self, allow: &ManifestGrants) -> Vec<DatabaseGrant> {
        let RuntimeOperatorSettings {
            databases,
            limits,
            uses_placeholders,
            is_offline,
            ..
        } = self.operator;
        let connects = !uses_placeholders && !is_offline;

        for name in allow.sql.databases.iter().flat_map(BTreeMap::keys) {
            if databases.contains_key(name) {
                continue;
            }
            if connects {
                let available = join_names(databases.keys().map(Name::as_str));
                self.problems.push(format!(
                    "{}: expected one of the operator's databases, which [databases] in hourhand.toml names ({available}), \
                     got {name}",
                    allow.sql.origin
                ));
            } else if !uses_placeholders {
                self.narrower.note(&format!(
                    "allow.sql: a runner needs [databases.{name}] in hourhand.toml"
                ));
            }
        }

        let grant = |(name, access): (&Name, _)| DatabaseGrant {
            name: name.clone(),
            access,
            settings: databases.get(name).filter(|_| connects).cloned(),
        };
        allow
            .sql
            .grant(
                &limits.allow.sql,
                self.module_requests.sql,
                &mut self.narrower,
            )
            .into_iter()
            .map(grant)
            .collect()
    }

    fn grant_env(&mut self, allow: &ManifestGrants) -> Vec<(String, String)> {
        let mut env = Vec::new();
        for request in &allow.env {
            let name = &request.name;
            if is_excluded(self.module_requests.env.as_deref(), name) {
                continue;
            }

            match &request.value {
                EnvVarSource::Literal(text) => env.push((name.clone(), text.clone())),
                EnvVarSource::RunnerVariable(from) if !self.operator.limits.env.contains(from) => {
                    self.narrower.note(&format!(
                        "allow.env.{name}: {from} is not passed through: [ceiling] env does not list it"
                    ));
                }
                EnvVarSource::RunnerVariable(from) => match self.operator.environment.get(from) {
                    Some(text) => env.push((name.clone(), text.clone())),
                    None => self.narrower.note(&format!(
                        "allow.env.{name}: {from} is not set in the runner's environment"
                    )),
                },
            }
        }

        for name in &allow.http_variables {
            let is_wanted = !is_excluded(self.module_requests.env.as_deref(), name)
                && !env.iter().any(|(other, _)| other == name);
            if is_wanted && let Some(url) = self.operator.environment.get(name) {
                env.push((name.clone(), url.trim().to_owned()));
            }
        }

        for name in self.module_requests.env.iter().flatten() {
            if !allow.http_variables.contains(name)
                && !allow.env.iter().any(|request| request.name == *name)
            {
                self.narrower
                    .note_ungranted("allow.env", &format!("the variable {name}"));
            }
        }

        env
    }

    /// Finds the operator's secret, and checks that neither the operator nor the module excludes
    /// it.
    pub(super) fn look_up_secret(&mut self, request: &RequestedSecret) -> SecretGrantDecision {
        let name = &request.name;
        let value = match self.operator.secrets.get(name) {
            Some(Some(value)) => Some(value.clone()),
            _ if self.operator.uses_placeholders => Some(SecretText::placeholder(name)),
            Some(None) => None,
            None => {
                let available = join_names(self.operator.secrets.keys().map(String::as_str));
                self.problems.push(format!(
                    "{}: expected one of the operator's secrets, which [secrets] in hourhand.toml names ({available}), got {name}",
                    request.location
                ));
                return SecretGrantDecision::Denied;
            }
        };

        if is_excluded(self.operator.limits.allow.secrets.as_deref(), name) {
            self.narrower.note(&format!(
                "allow.secrets: {name} is not allowed by [ceiling.allow] secrets"
            ));
            return SecretGrantDecision::Denied;
        }
        if is_excluded(self.module_requests.secrets.as_deref(), name) {
            return SecretGrantDecision::Denied;
        }

        SecretGrantDecision::Granted(value)
    }

    fn grant_certificate(
        &mut self,
        request: &RequestedSecret,
        value: Option<&SecretText>,
        http: &HttpGrant,
    ) -> Option<CertificateGrant> {
        let to = intersect_grants(
            &request.certificate_targets,
            &http.allow,
            OriginPattern::covers,
        );
        if to.is_empty() {
            return None;
        }

        // A replay opens no connection, and may have only a placeholder.
        let pem = if self.operator.uses_placeholders {
            None
        } else {
            value
        };
        match pem.map(ClientCertificate::parse).transpose() {
            Ok(certificate) => Some(CertificateGrant {
                name: request.name.clone(),
                to,
                certificate,
            }),
            Err(got) => {
                self.problems.push(format!(
                    "{}: expected a secret in PEM with a certificate and its private key, got {got}",
                    request.location
                ));
                None
            }
        }
    }

    fn grant_secret(
        &mut self,
        request: &RequestedSecret,
        value: Option<SecretText>,
        http: &HttpGrant,
    ) -> Option<SecretGrant> {
        let is_sent_in_header = !request.injections.is_empty();
        let value = if is_sent_in_header {
            value.map(SecretText::without_line_end)
        } else {
            value
        };
        if is_sent_in_header
            && let Some(SecretText(text)) = &value
            && !text
                .bytes()
                .all(|byte| byte == b'\t' || is_printable_ascii(byte))
        {
            self.problems.push(format!(
                "{}: expected a secret of printable ASCII, which a header can carry, got one with other characters",
                request.location
            ));
            return None;
        }

        let mut injections = Vec::new();
        for injection in &request.injections {
            let target = match &injection.to {
                RequestedTarget::Origin(origin) => Some(origin.clone()),
                RequestedTarget::Variable(name) => self.origin_in_variable(name),
            };

            // A target that is no longer allowed needs no secret.
            for to in intersect_grants(target.as_slice(), &http.allow, OriginPattern::covers) {
                injections.push(SecretHeader {
                    to,
                    header: injection.header.clone(),
                    format: injection.format.clone(),
                });
            }
        }

        let value = value.unwrap_or_else(|| SecretText(String::new()));
        let is_used = request.readable || !injections.is_empty();
        is_used.then(|| SecretGrant {
            name: request.name.clone(),
            value,
            readable: request.readable,
            injections,
        })
    }

    /// `None` if the variable has no URL, which the key that allows this target has reported already.
    fn origin_in_variable(&self, name: &str) -> Option<OriginPattern> {
        let text = self.operator.environment.get(name)?;
        Some(WebhookUrl::parse(text.trim()).ok()?.origin)
    }

    /// Whether the operator lists the directory or one of its ancestors. Adds a note if not.
    fn check_dir(&mut self, dir: &DirGrant) -> bool {
        let listed = &self.operator.limits.dirs;
        let is_listed = listed.iter().any(|root| dir.host.starts_with(root));
        if !is_listed {
            self.narrower.note(&format!(
                "allow.dirs: {} is not granted: [ceiling] dirs lists neither it nor a directory above it",
                dir.host.display()
            ));
        }

        is_listed
    }
}

/// Whether there is an allow list, and `name` is not on it.
pub(super) fn is_excluded(allow_list: Option<&[String]>, name: &String) -> bool {
    allow_list.is_some_and(|allowed| !allowed.contains(name))
}

/// Lists the names in a table of the operator, for a message.
fn join_names<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.collect();
    if names.is_empty() {
        "it has none".to_owned()
    } else {
        names.join(", ")
    }
}
