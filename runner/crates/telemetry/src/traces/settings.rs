//! The variables of OpenTelemetry. No message has a URL or a header, which may hold a key.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_sandbox::grants::{Grants, SecretGrant, SecretText};
use hourhand_sandbox::{SecretScrubber, TraceContext};
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;
use url::{Position, Url};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The longest timeout. It also replaces 0, which asks for no limit.
const TIMEOUT_MS_MAX: u64 = 3_600_000;
/// The random part of a trace id is below this number.
const RANDOM_END: u64 = 1 << 56;

pub(super) struct TraceExportSettings {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    /// The timeout of one request.
    pub(super) timeout: Duration,
    pub(super) resource: BTreeMap<String, String>,
    pub(super) sampler: TraceSampler,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct TraceSampler {
    follows_creator: bool,
    ratio: f64,
}

impl TraceSampler {
    /// Whether an attempt is sampled. `creator` is the context that may decide it.
    pub(super) fn should_sample(self, trace_id: u128, creator: Option<TraceContext>) -> bool {
        if self.follows_creator
            && let Some(creator) = creator
        {
            return creator.is_sampled;
        }

        let random_part = trace_id as u64 % RANDOM_END;
        let threshold = ((1.0 - self.ratio) * RANDOM_END as f64) as u64;
        random_part >= threshold
    }
}

/// The value of `OTEL_TRACES_SAMPLER`.
struct TraceSamplerChoice {
    follows_creator: bool,
    /// `None` if the ratio comes from `OTEL_TRACES_SAMPLER_ARG`.
    fixed_ratio: Option<f64>,
}

impl TraceSamplerChoice {
    /// `parentbased_always_on`.
    const DEFAULT: Self = Self {
        follows_creator: true,
        fixed_ratio: Some(1.0),
    };

    fn parse(text: &str) -> Option<Self> {
        let text = text.to_lowercase();
        let root = text.strip_prefix("parentbased_");
        let fixed_ratio = match root.unwrap_or(&text) {
            "always_on" => Some(1.0),
            "always_off" => Some(0.0),
            "traceidratio" => None,
            _ => return None,
        };

        Some(Self {
            follows_creator: root.is_some(),
            fixed_ratio,
        })
    }
}

struct OtelVariableReader<'a> {
    lookup: &'a dyn Fn(&str) -> Option<String>,
    problems: Vec<String>,
}

struct EnvVariable {
    name: String,
    value: String,
}

impl TraceExportSettings {
    /// The settings, or `None` if traces are off, and a message for each unusable variable.
    pub(super) fn read(lookup: &dyn Fn(&str) -> Option<String>) -> (Option<Self>, Vec<String>) {
        let mut reader = OtelVariableReader {
            lookup,
            problems: Vec::new(),
        };
        (reader.read_settings(), reader.problems)
    }

    /// Hides what may be a key in a collector's answer: each word of the headers' values, and of the URL's path and query.
    pub(super) fn secret_scrubber(&self) -> SecretScrubber {
        let mut words = self.url[Position::BeforePath..]
            .replace("/v1/traces", "")
            .replace(['/', '?', '&', '='], " ");
        for value in self.headers.values() {
            words.push(' ');
            words.push_str(&String::from_utf8_lossy(value.as_bytes()));
        }

        let secret = |word: &str| SecretGrant {
            name: "OTEL_EXPORTER_OTLP".to_owned(),
            value: SecretText(word.to_owned()),
            readable: false,
            injections: Vec::new(),
        };
        SecretScrubber::new(&[&Grants {
            secrets: words.split_whitespace().map(secret).collect(),
            ..Grants::default()
        }])
    }
}

impl OtelVariableReader<'_> {
    fn read_settings(&mut self) -> Option<TraceExportSettings> {
        let endpoint = self.exporter_variable("ENDPOINT")?;
        if !self.is_enabled() {
            return None;
        }

        let url = self.parse_endpoint(&endpoint)?;
        if !self.is_protocol_usable() {
            return None;
        }
        let headers = match self.exporter_variable("HEADERS") {
            Some(variable) => self.parse_or_report(
                &variable,
                "name=value pairs with commas between them",
                parse_headers,
            )?,
            None => HeaderMap::new(),
        };
        self.report_unsupported_certificates();

        Some(TraceExportSettings {
            url,
            headers,
            timeout: self.read_timeout().unwrap_or(TIMEOUT_DEFAULT),
            resource: self.read_resource(),
            sampler: self.read_sampler(),
        })
    }

    /// The URL to post to. An endpoint for all signals gets the path for traces appended.
    fn parse_endpoint(&mut self, endpoint: &EnvVariable) -> Option<Url> {
        self.parse_or_report(endpoint, "an http or https URL without a user", |text| {
            let mut url = Url::parse(text).ok()?;
            if !endpoint.name.contains("TRACES") {
                url.set_path(&format!("{}/v1/traces", url.path().trim_end_matches('/')));
            }

            let is_http = matches!(url.scheme(), "http" | "https");
            let has_user = !url.username().is_empty() || url.password().is_some();
            (is_http && !has_user).then_some(url)
        })
    }

    /// Reports any protocol other than `http/json`. Only `grpc` turns traces off.
    fn is_protocol_usable(&mut self) -> bool {
        let Some(EnvVariable { name, value }) = self.exporter_variable("PROTOCOL") else {
            return true;
        };
        let value = value.to_lowercase();

        if value == "grpc" {
            self.problems.push(format!(
                "{name}: expected http/json, got grpc: set OTEL_EXPORTER_OTLP_TRACES_PROTOCOL=http/json, and \
                 OTEL_EXPORTER_OTLP_TRACES_ENDPOINT to a URL such as http://collector:4318/v1/traces"
            ));
            return false;
        }
        if value != "http/json" {
            self.problems.push(format!(
                "{name}: expected http/json, got {value:?}: the runner sends JSON, which collectors accept on the same port"
            ));
        }
        true
    }

    fn report_unsupported_certificates(&mut self) {
        let reason = "not supported: the runner has no client certificate, and trusts those in SSL_CERT_FILE";
        for setting in ["CERTIFICATE", "CLIENT_CERTIFICATE"] {
            if let Some(variable) = self.exporter_variable(setting) {
                self.problems.push(format!("{}: {reason}", variable.name));
            }
        }
    }

    fn read_timeout(&mut self) -> Option<Duration> {
        let variable = self.exporter_variable("TIMEOUT")?;
        let ms: u64 = self.parse_or_report(&variable, "a number of milliseconds", |text| {
            text.parse().ok()
        })?;

        let capped_ms = if ms == 0 {
            TIMEOUT_MS_MAX
        } else {
            ms.min(TIMEOUT_MS_MAX)
        };
        Some(Duration::from_millis(capped_ms))
    }

    /// The configured attributes of the resource. `OTEL_SERVICE_NAME` takes precedence.
    fn read_resource(&mut self) -> BTreeMap<String, String> {
        let attributes = self.read_optional(
            "OTEL_RESOURCE_ATTRIBUTES",
            "key=value pairs with commas between them",
            parse_pairs,
        );

        let mut resource = BTreeMap::from_iter(attributes.unwrap_or_default());
        if let Some(service_name) = self.get("OTEL_SERVICE_NAME") {
            resource.insert("service.name".to_owned(), service_name.value);
        }
        resource
    }

    fn is_enabled(&mut self) -> bool {
        let parse_bool = |text: &str| text.to_lowercase().parse::<bool>().ok();
        if self.read_optional("OTEL_SDK_DISABLED", "true or false", parse_bool) == Some(true) {
            return false;
        }

        match self.get("OTEL_TRACES_EXPORTER") {
            Some(exporters) => {
                self.parse_or_report(&exporters, "otlp or none", selects_otlp) == Some(true)
            }
            None => true,
        }
    }

    fn read_sampler(&mut self) -> TraceSampler {
        let expected = "always_on, always_off or traceidratio, each also after parentbased_";
        let choice = self
            .read_optional("OTEL_TRACES_SAMPLER", expected, TraceSamplerChoice::parse)
            .unwrap_or(TraceSamplerChoice::DEFAULT);
        let ratio = choice.fixed_ratio.or_else(|| {
            self.read_optional(
                "OTEL_TRACES_SAMPLER_ARG",
                "a number from 0 to 1",
                parse_ratio,
            )
        });

        TraceSampler {
            follows_creator: choice.follows_creator,
            ratio: ratio.unwrap_or(1.0),
        }
    }

    /// An empty variable counts as unset.
    fn get(&self, name: &str) -> Option<EnvVariable> {
        let value = (self.lookup)(name)?.trim().to_owned();
        (!value.is_empty()).then(|| EnvVariable {
            name: name.to_owned(),
            value,
        })
    }

    /// A variable of the exporter: the one for traces, or else the one for all signals.
    fn exporter_variable(&self, name: &str) -> Option<EnvVariable> {
        ["TRACES_", ""]
            .iter()
            .find_map(|signal| self.get(&format!("OTEL_EXPORTER_OTLP_{signal}{name}")))
    }

    /// Parses a variable if it is set. An invalid value is reported, and counts as unset.
    fn read_optional<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let variable = self.get(name)?;
        self.parse_or_report(&variable, expected, parse)
    }

    fn parse_or_report<T>(
        &mut self,
        EnvVariable { name, value }: &EnvVariable,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        if let Some(parsed) = parse(value) {
            return Some(parsed);
        }

        let may_hold_secret = ["ENDPOINT", "HEADERS", "ATTRIBUTES"]
            .iter()
            .any(|suffix| name.ends_with(suffix));
        let got = if may_hold_secret {
            "other text".to_owned()
        } else {
            format!("{value:?}")
        };
        self.problems
            .push(format!("{name}: expected {expected}, got {got}"));
        None
    }
}

/// Whether a list of exporters turns OTLP on. `None` if it has neither `otlp` nor `none`.
fn selects_otlp(exporters: &str) -> Option<bool> {
    let has = |word: &str| {
        exporters
            .split(',')
            .any(|item| item.trim().eq_ignore_ascii_case(word))
    };

    if has("none") {
        Some(false)
    } else if has("otlp") {
        Some(true)
    } else {
        None
    }
}

fn parse_ratio(text: &str) -> Option<f64> {
    let ratio: f64 = text.parse().ok()?;
    (0.0..=1.0).contains(&ratio).then_some(ratio)
}

/// Parses `a=1,b=2`, with percent-encoded keys and values.
fn parse_pairs(text: &str) -> Option<Vec<(String, String)>> {
    let decode = |text: &str| {
        let decoded = percent_decode_str(text.trim()).decode_utf8().ok()?;
        Some(decoded.into_owned())
    };

    let mut entries = Vec::new();
    for item in text.split(',').filter(|item| !item.trim().is_empty()) {
        let (key, value) = item.split_once('=')?;
        if key.trim().is_empty() {
            return None;
        }
        entries.push((decode(key)?, decode(value)?));
    }
    Some(entries)
}

fn parse_headers(text: &str) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, value) in parse_pairs(text)? {
        let name = HeaderName::try_from(name).ok()?;
        let value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
        headers.try_insert(name, value).ok()?;
    }
    Some(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names are without `OTEL_`, and `~` stands for `EXPORTER_OTLP_`.
    fn read(variables: &str) -> (Option<TraceExportSettings>, Vec<String>) {
        let variables =
            format!("{variables} ~ENDPOINT=http://a:4318/b/").replace('~', "EXPORTER_OTLP_");
        TraceExportSettings::read(&|name| {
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
            let (settings, _) = read(&format!("TRACES_SAMPLER={name} TRACES_SAMPLER_ARG=0.25"));
            let sampler = settings.expect("settings").sampler;
            let ids = [1 << 56, 1 << 54, 1 << 55, u128::MAX];
            let sampled = |creator| {
                ids.into_iter()
                    .filter(|id| sampler.should_sample(*id, creator))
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
