//! Computes a handler's grants: its manifest's `[allow]`, narrowed by the operator's limits and by what the module requests.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_sandbox::grants::{
    CertificateGrant, ClientCertificate, DirGrant, Grants, HttpGrant, Injection, Origin,
    SecretGrant, SecretText, common,
};
use hourhand_sql::Grant;

use super::effective::Layers;
use super::{Allow, EnvValue, Manifest, Operator, SecretAsk};

impl Layers<'_> {
    pub(crate) fn grants(&mut self, manifest: &Manifest) -> Grants {
        let (allow, limits, asks) = (&manifest.allow, &self.operator.limits, self.asks);
        let ceiling = &limits.allow;
        let private = limits.private.as_deref().unwrap_or_default();
        let (url, mut rule) = (self.webhook_url(manifest), allow.http.clone());
        if let Some(url) = &url {
            rule.targets = Some(vec![url.origin.clone()]);
        }
        let http = rule.grant(
            &ceiling.http,
            private,
            asks.http.as_deref(),
            &mut self.narrowing,
        );
        let env = self.env(allow);
        let (mut secrets, mut certificates) = (Vec::new(), Vec::new());
        for ask in &allow.secrets {
            let Some(value) = self.value_of(ask) else {
                continue;
            };
            certificates.extend(self.certificate(ask, value.as_ref(), &http));
            secrets.extend(self.secret(ask, value, &http));
        }
        let mut grants = Grants {
            env,
            secrets,
            former_secrets: Vec::new(),
            certificates,
            state: allow
                .state
                .grant(&ceiling.state, asks.state, &mut self.narrowing),
            enqueue: allow.enqueue.grant(
                &ceiling.enqueue,
                asks.enqueue.as_deref(),
                &mut self.narrowing,
            ),
            sql: self.sql(allow),
            dirs: allow
                .dirs
                .iter()
                .filter(|dir| self.dir(dir))
                .cloned()
                .collect(),
            hidden: manifest.record_without.clone(),
            webhook: None,
            manifest: Some(manifest.file.clone()).filter(|file| !file.is_empty()),
            http,
        };
        if let Some(url) = &url {
            self.add_webhook(manifest, url, &mut grants);
        }
        for secret in &grants.secrets {
            let values = self
                .operator
                .former_secrets
                .get(&secret.name)
                .into_iter()
                .flatten()
                .cloned();
            grants
                .former_secrets
                .extend(values.map(|value| SecretGrant {
                    value,
                    ..secret.clone()
                }));
        }
        for name in self.asks.secrets.iter().flatten() {
            if !allow.secrets.iter().any(|ask| ask.name == *name) {
                self.narrowing
                    .ungranted("allow.secrets", &format!("the secret {name}"));
            }
        }
        grants
    }

    fn sql(&mut self, allow: &Allow) -> Vec<Grant> {
        let Operator {
            databases,
            limits,
            stands_in,
            is_offline,
            ..
        } = self.operator;
        let connects = !stands_in && !is_offline;
        for name in allow.sql.databases.iter().flat_map(BTreeMap::keys) {
            if databases.contains_key(name) {
                continue;
            }
            if connects {
                let there: Vec<&str> = databases.keys().map(Name::as_str).collect();
                let there = if there.is_empty() {
                    "it has none".to_owned()
                } else {
                    there.join(", ")
                };
                self.problems.push(format!(
                    "{}: expected one of the operator's databases, which [databases] in hourhand.toml names ({there}), \
                     got {name}",
                    allow.sql.origin
                ));
            } else if !stands_in {
                self.narrowing.note(&format!(
                    "allow.sql: a runner needs [databases.{name}] in hourhand.toml"
                ));
            }
        }
        let grant = |(name, access): (&Name, _)| Grant {
            name: name.clone(),
            access,
            settings: databases.get(name).filter(|_| connects).cloned(),
        };
        allow
            .sql
            .grant(&limits.allow.sql, &mut self.narrowing)
            .into_iter()
            .map(grant)
            .collect()
    }

    fn env(&mut self, allow: &Allow) -> Vec<(String, String)> {
        let mut env = Vec::new();
        for ask in &allow.env {
            let name = &ask.name;
            if self
                .asks
                .env
                .as_ref()
                .is_some_and(|asked| !asked.contains(name))
            {
                continue;
            }
            match &ask.value {
                EnvValue::Text(text) => env.push((name.clone(), text.clone())),
                EnvValue::Runner(from) if !self.operator.limits.env.contains(from) => {
                    self.narrowing.note(&format!(
                        "allow.env.{name}: {from} is not passed through: [ceiling] env does not list it"
                    ));
                }
                EnvValue::Runner(from) => match self.operator.environment.get(from) {
                    Some(text) => env.push((name.clone(), text.clone())),
                    None => self.narrowing.note(&format!(
                        "allow.env.{name}: {from} is not set in the runner's environment"
                    )),
                },
            }
        }
        for name in self.asks.env.iter().flatten() {
            if !allow.env.iter().any(|ask| ask.name == *name) {
                self.narrowing
                    .ungranted("allow.env", &format!("the variable {name}"));
            }
        }
        env
    }

    /// `None` if the secret is not granted. Its value is `None` for commands that run no jobs.
    pub(super) fn value_of(&mut self, ask: &SecretAsk) -> Option<Option<SecretText>> {
        let name = &ask.name;
        let stand_in = self.operator.stands_in.then(|| SecretText::stand_in(name));
        let value = self
            .operator
            .secrets
            .get(name)
            .map(|value| value.clone().or_else(|| stand_in.clone()));
        let Some(value) = value.or_else(|| stand_in.map(Some)) else {
            let there: Vec<&str> = self.operator.secrets.keys().map(String::as_str).collect();
            let there = if there.is_empty() {
                "it has none".to_owned()
            } else {
                there.join(", ")
            };
            self.problems.push(format!(
                "{}: expected one of the operator's secrets, which [secrets] in hourhand.toml names ({there}), got {name}",
                ask.origin
            ));
            return None;
        };
        let of_operator = self.operator.limits.allow.secrets.as_ref();
        if of_operator.is_some_and(|allowed| !allowed.contains(name)) {
            self.narrowing.note(&format!(
                "allow.secrets: {name} is not allowed by [ceiling.allow] secrets"
            ));
            return None;
        }
        if self
            .asks
            .secrets
            .as_ref()
            .is_some_and(|asked| !asked.contains(name))
        {
            return None;
        }
        Some(value)
    }

    fn certificate(
        &mut self,
        ask: &SecretAsk,
        value: Option<&SecretText>,
        http: &HttpGrant,
    ) -> Option<CertificateGrant> {
        let to = common(&ask.certificate_to, &http.allow, Origin::covers);
        if to.is_empty() {
            return None;
        }
        // A replay opens no connection, and may have only a placeholder.
        match value
            .filter(|_| !self.operator.stands_in)
            .map(ClientCertificate::parse)
            .transpose()
        {
            Ok(certificate) => Some(CertificateGrant {
                name: ask.name.clone(),
                to,
                certificate,
            }),
            Err(got) => {
                self.problems.push(format!(
                    "{}: expected a secret in PEM with a certificate and its private key, got {got}",
                    ask.origin
                ));
                None
            }
        }
    }

    fn secret(
        &mut self,
        ask: &SecretAsk,
        value: Option<SecretText>,
        http: &HttpGrant,
    ) -> Option<SecretGrant> {
        let value = if ask.injections.is_empty() {
            value
        } else {
            value.map(SecretText::without_line_end)
        };
        if let Some(SecretText(text)) = &value
            && !ask.injections.is_empty()
            && !text
                .bytes()
                .all(|b| b == b'\t' || (b' '..=b'~').contains(&b))
        {
            self.problems.push(format!(
                "{}: expected a secret of printable ASCII, which a header can carry, got one with other characters",
                ask.origin
            ));
            return None;
        }
        let mut injections = Vec::new();
        for injection in &ask.injections {
            // A target that is no longer allowed needs no secret.
            for to in common(
                std::slice::from_ref(&injection.to),
                &http.allow,
                Origin::covers,
            ) {
                injections.push(Injection {
                    to,
                    ..injection.clone()
                });
            }
        }
        let value = value.unwrap_or_else(|| SecretText(String::new()));
        let useful = ask.readable || !injections.is_empty();
        useful.then(|| SecretGrant {
            name: ask.name.clone(),
            value,
            readable: ask.readable,
            injections,
        })
    }

    /// Whether the directory is one that the operator lists, or below one.
    fn dir(&mut self, dir: &DirGrant) -> bool {
        let is_listed = self
            .operator
            .limits
            .dirs
            .iter()
            .any(|top| dir.host.starts_with(top));
        if !is_listed {
            self.narrowing.note(&format!(
                "allow.dirs: {} is not granted: [ceiling] dirs lists neither it nor a directory above it",
                dir.host.display()
            ));
        }
        is_listed
    }
}
