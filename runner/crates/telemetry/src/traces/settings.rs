//! The variables of OpenTelemetry. No message has a URL or a header, which may hold a key.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_sandbox::grants::{Grants, SecretGrant, SecretText};
use hourhand_sandbox::{Scrub, TraceContext};
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;
use url::{Position, Url};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// Also for 0, which asks for no limit.
const TIMEOUT_MS_MAX: u64 = 3_600_000;
/// The random part of a trace id is below this number.
const RANDOM_END: u64 = 1 << 56;

pub(super) struct Settings {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    /// Of one request.
    pub(super) timeout: Duration,
    pub(super) resource: BTreeMap<String, String>,
    pub(super) sampler: Sampler,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Sampler {
    follows_creator: bool,
    ratio: f64,
}

impl Sampler {
    /// Whether an attempt is sampled. `creator` is the context that may decide it.
    pub(super) fn samples(self, trace_id: u128, creator: Option<TraceContext>) -> bool {
        let by_ratio =
            trace_id as u64 % RANDOM_END >= ((1.0 - self.ratio) * RANDOM_END as f64) as u64;
        creator
            .filter(|_| self.follows_creator)
            .map_or(by_ratio, |creator| creator.is_sampled)
    }
}

struct Reader<'a> {
    variable: &'a dyn Fn(&str) -> Option<String>,
    problems: Vec<String>,
}

/// The name of a variable, and its value.
type Found = (String, String);

impl Settings {
    /// The settings, or `None` if traces are off, and what cannot be used.
    pub(super) fn read(variable: &dyn Fn(&str) -> Option<String>) -> (Option<Self>, Vec<String>) {
        let mut reader = Reader {
            variable,
            problems: Vec::new(),
        };
        (reader.settings(), reader.problems)
    }

    /// Hides what may be a key in a collector's answer: each word of the headers' values, and of the URL's path and query.
    pub(super) fn scrub(&self) -> Scrub {
        let values = self
            .headers
            .values()
            .map(|value| String::from_utf8_lossy(value.as_bytes()));
        let url = self.url[Position::BeforePath..]
            .replace("/v1/traces", "")
            .replace(['/', '?', '&', '='], " ");
        let words = values.fold(url, |all, value| format!("{all} {value}"));
        let secret = |word: &str| SecretGrant {
            name: "OTEL_EXPORTER_OTLP".to_owned(),
            value: SecretText(word.to_owned()),
            readable: false,
            injections: Vec::new(),
        };
        Scrub::new(&[&Grants {
            secrets: words.split_whitespace().map(secret).collect(),
            ..Grants::default()
        }])
    }
}

impl Reader<'_> {
    fn settings(&mut self) -> Option<Settings> {
        let endpoint = self.of_exporter("ENDPOINT")?;
        if !self.is_on() {
            return None;
        }
        let url = self.parsed(
            endpoint.clone(),
            "an http or https URL without a user",
            |text| {
                let mut url = Url::parse(text).ok()?;
                if !endpoint.0.contains("TRACES") {
                    url.set_path(&format!("{}/v1/traces", url.path().trim_end_matches('/')));
                }
                let has_user = !url.username().is_empty() || url.password().is_some();
                (matches!(url.scheme(), "http" | "https") && !has_user).then_some(url)
            },
        )?;
        match self.of_exporter("PROTOCOL").map(|(name, value)| (name, value.to_lowercase())) {
            Some((name, value)) if value == "grpc" => {
                self.problems.push(format!(
                    "{name}: expected http/json, got grpc: set OTEL_EXPORTER_OTLP_TRACES_PROTOCOL=http/json, and \
                     OTEL_EXPORTER_OTLP_TRACES_ENDPOINT to a URL such as http://collector:4318/v1/traces"
                ));
                return None;
            }
            Some((name, value)) if value != "http/json" => self.problems.push(format!(
                "{name}: expected http/json, got {value:?}: the runner sends JSON, which collectors accept on the same port"
            )),
            _ => {}
        }
        let headers = match self.of_exporter("HEADERS") {
            Some(found) => {
                self.parsed(found, "name=value pairs with commas between them", headers)?
            }
            None => HeaderMap::new(),
        };
        for file in ["CERTIFICATE", "CLIENT_CERTIFICATE"] {
            let why = "not supported: the runner has no client certificate, and trusts those in SSL_CERT_FILE";
            self.problems.extend(
                self.of_exporter(file)
                    .map(|(name, _)| format!("{name}: {why}")),
            );
        }
        let timeout = self.of_exporter("TIMEOUT").and_then(|found| {
            let ms: u64 =
                self.parsed(found, "a number of milliseconds", |text| text.parse().ok())?;
            Some(Duration::from_millis(if ms == 0 {
                TIMEOUT_MS_MAX
            } else {
                ms.min(TIMEOUT_MS_MAX)
            }))
        });
        let resource = self.get("OTEL_RESOURCE_ATTRIBUTES");
        let resource = resource.and_then(|found| {
            self.parsed(found, "key=value pairs with commas between them", pairs)
        });
        let mut resource: BTreeMap<String, String> = resource.into_iter().flatten().collect();
        resource.extend(
            self.get("OTEL_SERVICE_NAME")
                .map(|(_, name)| ("service.name".to_owned(), name)),
        );
        let timeout = timeout.unwrap_or(TIMEOUT_DEFAULT);
        Some(Settings {
            url,
            headers,
            timeout,
            resource,
            sampler: self.sampler(),
        })
    }

    fn is_on(&mut self) -> bool {
        let is_disabled = self.get("OTEL_SDK_DISABLED").and_then(|found| {
            self.parsed(found, "true or false", |text| {
                text.to_lowercase().parse::<bool>().ok()
            })
        });
        if is_disabled == Some(true) {
            return false;
        }
        let Some(found) = self.get("OTEL_TRACES_EXPORTER") else {
            return true;
        };
        let has = |text: &str, word: &str| {
            text.split(',')
                .any(|item| item.trim().eq_ignore_ascii_case(word))
        };
        let is_otlp =
            |text: &str| (has(text, "otlp") || has(text, "none")).then(|| !has(text, "none"));
        self.parsed(found, "otlp or none", is_otlp) == Some(true)
    }

    fn sampler(&mut self) -> Sampler {
        let named = self.get("OTEL_TRACES_SAMPLER").and_then(|found| {
            self.parsed(
                found,
                "always_on, always_off or traceidratio, each also after parentbased_",
                |text| {
                    let text = text.to_lowercase();
                    let root = text.strip_prefix("parentbased_");
                    let ratio = match root.unwrap_or(&text) {
                        "always_on" => Some(1.0),
                        "always_off" => Some(0.0),
                        "traceidratio" => None,
                        _ => return None,
                    };
                    Some((root.is_some(), ratio))
                },
            )
        });
        let (follows_creator, ratio) = named.unwrap_or((true, Some(1.0)));
        let ratio = ratio.or_else(|| {
            let ratio = |text: &str| {
                text.parse::<f64>()
                    .ok()
                    .filter(|ratio| (0.0..=1.0).contains(ratio))
            };
            self.parsed(
                self.get("OTEL_TRACES_SAMPLER_ARG")?,
                "a number from 0 to 1",
                ratio,
            )
        });
        Sampler {
            follows_creator,
            ratio: ratio.unwrap_or(1.0),
        }
    }

    /// An empty variable counts as unset.
    fn get(&self, name: &str) -> Option<Found> {
        let value = (self.variable)(name)?.trim().to_owned();
        (!value.is_empty()).then(|| (name.to_owned(), value))
    }

    /// A setting of the exporter: that for traces, or else that for all signals.
    fn of_exporter(&self, name: &str) -> Option<Found> {
        ["TRACES_", ""]
            .iter()
            .find_map(|signal| self.get(&format!("OTEL_EXPORTER_OTLP_{signal}{name}")))
    }

    fn parsed<T>(
        &mut self,
        (name, value): Found,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        parse(&value).or_else(|| {
            let is_secret = ["ENDPOINT", "HEADERS", "ATTRIBUTES"]
                .iter()
                .any(|end| name.ends_with(end));
            let got = if is_secret {
                "other text".to_owned()
            } else {
                format!("{value:?}")
            };
            self.problems
                .push(format!("{name}: expected {expected}, got {got}"));
            None
        })
    }
}

/// `a=1,b=2`, with percent-encoded keys and values.
fn pairs(text: &str) -> Option<Vec<(String, String)>> {
    let decoded = |text: &str| {
        Some(
            percent_decode_str(text.trim())
                .decode_utf8()
                .ok()?
                .into_owned(),
        )
    };
    let pair = |item: &str| {
        let (key, value) = item
            .split_once('=')
            .filter(|(key, _)| !key.trim().is_empty())?;
        decoded(key).zip(decoded(value))
    };
    text.split(',')
        .filter(|item| !item.trim().is_empty())
        .map(pair)
        .collect()
}

fn headers(text: &str) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, value) in pairs(text)? {
        headers
            .try_insert(
                HeaderName::try_from(name).ok()?,
                HeaderValue::from_bytes(value.as_bytes()).ok()?,
            )
            .ok()?;
    }
    Some(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names are without `OTEL_`, and `~` stands for `EXPORTER_OTLP_`.
    fn read(variables: &str) -> (Option<Settings>, Vec<String>) {
        let variables =
            format!("{variables} ~ENDPOINT=http://a:4318/b/").replace('~', "EXPORTER_OTLP_");
        Settings::read(&|name| {
            let mut all = variables
                .split(' ')
                .filter_map(|variable| variable.split_once('='));
            all.find(|(key, _)| Some(*key) == name.strip_prefix("OTEL_"))
                .map(|(_, value)| value.to_owned())
        })
    }

    #[test]
    fn a_value_that_cannot_be_used_is_one_problem() {
        let usual = Some("http://a:4318/b/v1/traces");
        for (variables, url, problems) in [
            ("", usual, 0),
            ("~ENDPOINT= ~PROTOCOL=grpc", None, 0),
            ("~TRACES_ENDPOINT=https://c", Some("https://c/"), 0),
            ("~ENDPOINT=collector:4317", None, 1),
            ("~ENDPOINT=http://ann:hush@a", None, 1),
            ("SDK_DISABLED=TRUE ~PROTOCOL=grpc", None, 0),
            ("SDK_DISABLED=1", usual, 1),
            ("TRACES_EXPORTER=none", None, 0),
            ("TRACES_EXPORTER=zipkin", None, 1),
            ("TRACES_EXPORTER=console,otlp", usual, 0),
            ("~PROTOCOL=grpc", None, 1),
            ("~PROTOCOL=grpc ~TRACES_PROTOCOL=http/json", usual, 0),
            ("~PROTOCOL=http/protobuf", usual, 1),
            ("~HEADERS=hush", None, 1),
            ("~HEADERS=a=hush%0a", None, 1),
            (
                "~TIMEOUT=5s ~CERTIFICATE=/a RESOURCE_ATTRIBUTES=hush",
                usual,
                3,
            ),
            ("TRACES_SAMPLER=xray", usual, 1),
            (
                "TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=NaN",
                usual,
                1,
            ),
        ] {
            let (settings, found) = read(variables);
            assert_eq!(
                (settings.as_ref().map(|it| it.url.as_str()), found.len()),
                (url, problems),
                "{variables}"
            );
            assert!(!found.concat().contains("hush"), "{found:?}");
        }
    }

    #[test]
    fn each_sampler_takes_its_share() {
        let creator = |is_sampled| {
            Some(TraceContext {
                trace_id: 1,
                span_id: 1,
                is_sampled,
                is_random: false,
            })
        };
        for (name, expected) in [
            ("", [4, 4, 0]),
            ("always_on", [4, 4, 4]),
            ("always_off", [0, 0, 0]),
            ("traceidratio", [1, 1, 1]),
            ("parentbased_always_off", [0, 4, 0]),
            ("parentbased_traceidratio", [1, 4, 0]),
        ] {
            let settings = read(&format!("TRACES_SAMPLER={name} TRACES_SAMPLER_ARG=0.25")).0;
            let sampler = settings.expect("settings").sampler;
            let ids = [1 << 56, 1 << 54, 1 << 55, u128::MAX];
            let sampled = |creator| {
                ids.into_iter()
                    .filter(|id| sampler.samples(*id, creator))
                    .count()
            };
            assert_eq!(
                [None, creator(true), creator(false)].map(sampled),
                expected,
                "{name}"
            );
        }
    }
}
