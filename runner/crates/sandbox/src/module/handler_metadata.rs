//! The custom section `hourhand.handlers`: the metadata of a module's handlers, one JSON object a line.
//!
//! Unknown keys are ignored, so that an older runner can read a newer module.

use std::collections::BTreeSet;
use std::fmt::Display;

use hourhand_core::backoff::Backoff;
use hourhand_core::job::{MAX_ATTEMPTS_MAX, TIMEOUT_MS_MAX};
use hourhand_core::names::Name;
use hourhand_sql::DatabaseAccess;
use serde::Deserialize;

use crate::capabilities::jobs::grant::kind_pattern;
use crate::grants::OriginPattern;

use crate::{MEMORY_BYTES, ModuleLoadError};

/// The longest section, in bytes.
const SECTION_BYTES_MAX: usize = 256 << 10;
/// The maximum number of handlers in a module, and of entries in each list of a handler.
const HANDLERS_MAX: usize = 256;
const ENTRIES_MAX: usize = 256;

/// The metadata of one handler, as the SDK's macro writes it.
#[derive(Debug, Clone, PartialEq)]
pub struct HandlerMetadata {
    /// The kind that it serves.
    pub kind: Name,
    /// The old name of the kind, which its jobs keep in the store.
    pub alias: Option<Name>,
    /// Timeout of an attempt, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// The maximum attempts of a job that doesn't set its own.
    pub max_attempts: Option<u32>,
    /// How long failed jobs wait.
    pub backoff: Option<Backoff>,
    /// Keep results over 4 KiB.
    pub keep_results: bool,
    /// Its jobs are runs, which consist of steps.
    pub steps: bool,
    /// Its SDK reads the marks of [`hourhand_sql::local_times`].
    pub checks_local_times: bool,
    /// The version of Hourhand that its SDK belongs to. One handler may name it for all.
    pub sdk_version: Option<String>,
    /// The schedule of this kind: a cron expression and its time zone.
    pub cron: Option<(String, Option<String>)>,
    /// The memory and grants that the handler requests.
    pub requested: RequestedGrants,
    /// The variables that the module read during its build. One handler lists them for all.
    pub early_env: Vec<BuildTimeEnvRead>,
}

impl HandlerMetadata {
    /// The name that its jobs have in the store.
    pub fn stored_kind(&self) -> &Name {
        self.alias.as_ref().unwrap_or(&self.kind)
    }

    /// Its alias, if it has one, and its kind. It serves both.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.alias.iter().chain([&self.kind])
    }

    /// Whether `name` is its kind or its alias.
    pub fn has_name(&self, name: &Name) -> bool {
        self.names().any(|own| own == name)
    }
}

/// A read of an environment variable by code outside of handlers, which runs before any manifest applies.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct BuildTimeEnvRead {
    /// A name, or `prefix*`.
    pub name: String,
    /// The file and line, or the package.
    pub place: String,
    /// Whether the reader ignores the case of the name.
    #[serde(default)]
    pub any_case: bool,
    /// Whether a manifest may still set the variable, because the read may be harmless.
    #[serde(default)]
    pub warn_only: bool,
    /// The values that agree with what the build assumed.
    #[serde(default)]
    pub assumed: Vec<String>,
    /// What to do, if the read can't be moved into a handler.
    pub remedy: Option<String>,
}

/// The memory and grants that a handler requests. For a field that is `None`, the handler gets what its manifest grants.
/// Otherwise it gets no more than it requests.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RequestedGrants {
    /// Memory of a job, in bytes.
    pub memory_bytes: Option<u64>,
    /// Targets of HTTP requests.
    pub http: Option<Vec<OriginPattern>>,
    /// Environment variables.
    pub env: Option<Vec<String>>,
    /// Secrets.
    pub secrets: Option<Vec<String>>,
    /// Whether it uses state.
    pub state: Option<bool>,
    /// Kinds of jobs to enqueue: names, or `prefix*`.
    pub enqueue: Option<Vec<String>>,
    /// The most access that it wants to any database.
    pub sql: Option<DatabaseAccess>,
}

#[derive(Deserialize)]
struct RawHandlerMetadata {
    kind: String,
    alias: Option<Name>,
    timeout_ms: Option<u64>,
    max_attempts: Option<u32>,
    backoff: Option<RawBackoffSettings>,
    #[serde(default)]
    keep_results: bool,
    #[serde(default)]
    steps: bool,
    #[serde(default)]
    checks_local_times: bool,
    sdk_version: Option<String>,
    memory_bytes: Option<u64>,
    http: Option<Vec<String>>,
    env: Option<Vec<String>>,
    secrets: Option<Vec<String>>,
    state: Option<bool>,
    enqueue: Option<Vec<String>>,
    sql: Option<DatabaseAccess>,
    cron: Option<String>,
    tz: Option<String>,
    #[serde(default)]
    early_env: Vec<BuildTimeEnvRead>,
}

#[derive(Deserialize)]
struct RawBackoffSettings {
    base_ms: Option<u64>,
    max_ms: Option<u64>,
    jitter: Option<f64>,
}

/// Appends the handlers of a section to `declared`. A module may have several sections.
///
/// # Errors
/// As [`parse`], and when there are too many handlers in all.
pub(crate) fn append_section(
    declared: &mut Vec<HandlerMetadata>,
    content: &[u8],
) -> Result<(), ModuleLoadError> {
    declared.extend(parse(content)?);
    if declared.len() > HANDLERS_MAX {
        return Err(too_many_handlers());
    }
    Ok(())
}

fn invalid_section_error(reason: impl std::fmt::Display) -> ModuleLoadError {
    ModuleLoadError::Refused(format!(
        "its section hourhand.handlers is not valid: {reason}"
    ))
}

fn too_many_handlers() -> ModuleLoadError {
    invalid_section_error(format!(
        "expected at most {HANDLERS_MAX} handlers in a module, got more"
    ))
}

/// Parses the section.
///
/// # Errors
/// [`ModuleLoadError::Refused`] for invalid JSON, an invalid kind, or a value out of range.
pub(crate) fn parse(content: &[u8]) -> Result<Vec<HandlerMetadata>, ModuleLoadError> {
    if content.len() > SECTION_BYTES_MAX {
        return Err(invalid_section_error(format!(
            "expected at most {SECTION_BYTES_MAX} bytes, got {}",
            content.len()
        )));
    }

    let text = std::str::from_utf8(content).map_err(|_| invalid_section_error("not UTF-8"))?;
    let lines = || text.lines().filter(|line| !line.trim().is_empty());
    if lines().nth(HANDLERS_MAX).is_some() {
        return Err(too_many_handlers());
    }

    lines()
        .map(|line| {
            let line: RawHandlerMetadata =
                serde_json::from_str(line).map_err(invalid_section_error)?;
            validate_handler(line).map_err(invalid_section_error)
        })
        .collect()
}

/// Refuses a module that declares a name more than once, as a kind or as an alias.
pub(crate) fn check_unique_kinds(declared: &[HandlerMetadata]) -> Result<(), ModuleLoadError> {
    let mut seen = BTreeSet::new();
    for kind in declared.iter().flat_map(HandlerMetadata::names) {
        if !seen.insert(kind) {
            let message = format!("it declares kind {kind} more than once");
            return Err(ModuleLoadError::Refused(message));
        }
    }
    Ok(())
}

fn validate_handler(unchecked: RawHandlerMetadata) -> Result<HandlerMetadata, String> {
    let kind = Name::new(&unchecked.kind).map_err(|error| error.to_string())?;
    if let Some(ms) = unchecked.timeout_ms
        && !(1..=TIMEOUT_MS_MAX).contains(&ms)
    {
        return Err(format!(
            "timeout_ms of {kind}: expected 1 to {TIMEOUT_MS_MAX}, got {ms}"
        ));
    }
    if let Some(attempts) = unchecked.max_attempts
        && !(1..=MAX_ATTEMPTS_MAX).contains(&attempts)
    {
        return Err(format!(
            "max_attempts of {kind}: expected 1 to {MAX_ATTEMPTS_MAX}, got {attempts}"
        ));
    }

    let backoff = unchecked
        .backoff
        .as_ref()
        .map(|raw| validate_backoff(&kind, raw))
        .transpose()?;
    let requested = validate_requests(&kind, &unchecked)?;

    Ok(HandlerMetadata {
        cron: unchecked.cron.map(|cron| (cron, unchecked.tz)),
        kind,
        alias: unchecked.alias,
        timeout_ms: unchecked.timeout_ms,
        max_attempts: unchecked.max_attempts,
        backoff,
        keep_results: unchecked.keep_results,
        steps: unchecked.steps,
        checks_local_times: unchecked.checks_local_times,
        requested,
        sdk_version: unchecked.sdk_version,
        early_env: unchecked.early_env,
    })
}

fn validate_requests(
    kind: &Name,
    unchecked: &RawHandlerMetadata,
) -> Result<RequestedGrants, String> {
    if let Some(bytes) = unchecked.memory_bytes
        && !MEMORY_BYTES.contains(&bytes)
    {
        let min = MEMORY_BYTES.start();
        let max = MEMORY_BYTES.end();
        return Err(format!(
            "memory_bytes of {kind}: expected {min} to {max}, got {bytes}"
        ));
    }

    let lists = [
        ("http", &unchecked.http),
        ("env", &unchecked.env),
        ("secrets", &unchecked.secrets),
        ("enqueue", &unchecked.enqueue),
    ];
    for (key, list) in lists {
        let entries = list.as_ref().map_or(0, Vec::len);
        if entries > ENTRIES_MAX {
            return Err(format!(
                "{key} of {kind}: expected at most {ENTRIES_MAX} entries, got {entries}"
            ));
        }
    }

    Ok(RequestedGrants {
        sql: unchecked.sql,
        memory_bytes: unchecked.memory_bytes,
        http: parse_list(
            kind,
            "http",
            unchecked.http.as_deref(),
            OriginPattern::parse,
        )?,
        env: parse_list(kind, "env", unchecked.env.as_deref(), validate_name)?,
        secrets: parse_list(kind, "secrets", unchecked.secrets.as_deref(), validate_name)?,
        state: unchecked.state,
        enqueue: parse_list(kind, "enqueue", unchecked.enqueue.as_deref(), kind_pattern)?,
    })
}

/// Parses each entry of an optional list. An error names the list's key and the handler's kind.
fn parse_list<T, E: Display>(
    kind: &Name,
    key: &str,
    list: Option<&[String]>,
    parse_entry: fn(&str) -> Result<T, E>,
) -> Result<Option<Vec<T>>, String> {
    let Some(list) = list else {
        return Ok(None);
    };

    match list.iter().map(|text| parse_entry(text)).collect() {
        Ok(entries) => Ok(Some(entries)),
        Err(error) => Err(format!("{key} of {kind}: {error}")),
    }
}

/// Validates the name of a variable or a secret, which is later compared and printed.
fn validate_name(text: &str) -> Result<String, String> {
    Name::new(text)
        .map(String::from)
        .map_err(|error| error.to_string())
}

fn validate_backoff(kind: &Name, unchecked: &RawBackoffSettings) -> Result<Backoff, String> {
    let default = Backoff::default();
    let backoff = Backoff {
        base_ms: unchecked.base_ms.unwrap_or(default.base_ms),
        max_ms: unchecked.max_ms.unwrap_or(default.max_ms),
        jitter: unchecked.jitter.unwrap_or(default.jitter),
    };

    if !(0.0..=1.0).contains(&backoff.jitter) {
        return Err(format!(
            "backoff.jitter of {kind}: expected 0.0 to 1.0, got {}",
            backoff.jitter
        ));
    }
    Ok(backoff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_declares_a_handler_and_unknown_keys_are_for_newer_runners() {
        let content = br#"{"kind":"order_close","timeout_ms":3000,"max_attempts":5,"backoff":{"base_ms":1},"keep_results":true}
{"kind":"order_notify","colour":"green"}
"#;
        let declared = parse(content).unwrap();
        assert_eq!(declared.len(), 2);
        assert_eq!(declared[0].timeout_ms, Some(3000));
        assert_eq!(
            declared[0].backoff,
            Some(Backoff {
                base_ms: 1,
                ..Backoff::default()
            })
        );
        assert!(declared[0].keep_results);
        assert_eq!(declared[1].kind.as_str(), "order_notify");
        assert_eq!(
            (declared[1].timeout_ms, declared[1].max_attempts),
            (None, None)
        );
    }

    #[test]
    fn requested_grants_are_parsed_and_optional() {
        let all = br#"{"kind":"a","memory_bytes":1048576,"http":["https://*.example.com"],"env":["TZ"],"secrets":["s"],"state":false,"enqueue":["b_*"],"sql":"autocommit"}"#;
        let expected = RequestedGrants {
            memory_bytes: Some(1 << 20),
            http: Some(vec![OriginPattern::parse("https://*.example.com").unwrap()]),
            env: Some(vec!["TZ".to_owned()]),
            secrets: Some(vec!["s".to_owned()]),
            state: Some(false),
            enqueue: Some(vec!["b_*".to_owned()]),
            sql: Some(DatabaseAccess::Autocommit),
        };
        assert_eq!(parse(all).unwrap()[0].requested, expected);
        assert_eq!(
            parse(br#"{"kind":"a"}"#).unwrap()[0].requested,
            RequestedGrants::default()
        );
    }

    #[test]
    fn the_number_of_handlers_is_limited() {
        let lines = |kinds: std::ops::Range<usize>| -> String {
            kinds.map(|n| format!("{{\"kind\":\"k{n}\"}}\n")).collect()
        };
        let mut declared = Vec::new();
        append_section(&mut declared, lines(0..200).as_bytes()).unwrap();
        append_section(&mut declared, lines(200..256).as_bytes()).unwrap();
        assert_eq!(declared.len(), 256);
        let more = append_section(&mut declared, lines(256..257).as_bytes())
            .unwrap_err()
            .to_string();
        assert!(more.contains("at most 256 handlers"), "{more}");
        let at_once = parse(lines(0..257).as_bytes()).unwrap_err().to_string();
        assert!(at_once.contains("at most 256 handlers"), "{at_once}");
    }

    #[test]
    fn the_size_of_a_section_is_limited() {
        let long = parse(" ".repeat(SECTION_BYTES_MAX + 1).as_bytes())
            .unwrap_err()
            .to_string();
        assert!(long.contains("at most 262144 bytes, got 262145"), "{long}");
        assert_eq!(parse(" ".repeat(SECTION_BYTES_MAX).as_bytes()).unwrap(), []);
    }

    #[test]
    fn the_entries_of_each_list_are_limited() {
        for key in ["http", "env", "secrets", "enqueue"] {
            let list = |entries: usize| {
                format!(
                    r#"{{"kind":"a","{key}":{:?}}}"#,
                    vec!["https://a.b"; entries]
                )
            };
            let message = parse(list(257).as_bytes()).unwrap_err().to_string();
            assert!(
                message.contains(&format!(
                    "{key} of a: expected at most 256 entries, got 257"
                )),
                "{message}"
            );
            let allowed = parse(list(256).as_bytes()).map_err(|error| error.to_string());
            assert!(!allowed.is_err_and(|message| message.contains("entries")));
        }
    }

    #[test]
    fn an_invalid_value_is_refused_with_its_key() {
        for (line, named) in [
            (r#"{"kind":"a b"}"#, "invalid name"),
            (r#"{"kind":"a","timeout_ms":0}"#, "timeout_ms of a"),
            (r#"{"kind":"a","max_attempts":0}"#, "max_attempts of a"),
            (
                r#"{"kind":"a","backoff":{"jitter":1.5}}"#,
                "backoff.jitter of a",
            ),
            (r#"{"kind":"a","memory_bytes":1}"#, "memory_bytes of a"),
            (r#"{"kind":"a","http":["https://a.b/c"]}"#, "http of a"),
            (r#"{"kind":"a","env":["A B"]}"#, "env of a"),
            (r#"{"kind":"a","secrets":[""]}"#, "secrets of a"),
            (r#"{"kind":"a","enqueue":["a*b"]}"#, "enqueue of a"),
            ("order_close", "expected value"),
        ] {
            let message = parse(line.as_bytes()).unwrap_err().to_string();
            assert!(message.contains(named), "{line}: {message}");
        }
    }
}
