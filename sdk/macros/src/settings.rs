//! Parses and checks the settings in `#[handler(...)]`, and declares them to the runner as JSON.

use std::fmt::Write;

use proc_macro2::{Ident, Span};
use syn::ext::IdentExt;
use syn::parse::{Parse, ParseStream};
use syn::{Error, LitBool, LitInt, LitStr, Result, Token};

/// The keys of each declaration that describe the SDK, and not a setting.
const SDK_FEATURES: &str = concat!(
    ",\"checks_local_times\":true,\"sdk_version\":\"",
    env!("CARGO_PKG_VERSION"),
    "\""
);
/// Longest kind, in bytes; the runner has the same rule.
const KIND_BYTES_MAX: usize = 128;
const MAX_ATTEMPTS_MAX: u32 = 1_000;
const TIMEOUT_MS_MAX: u64 = 24 * HOUR_MS;
const BACKOFF_MS_MAX: u64 = 366 * DAY_MS;
const JITTER_PERCENT_DEFAULT: u64 = 20;
const MEMORY_BYTES_MIN: u64 = 64 << 10;
const MEMORY_BYTES_MAX: u64 = 4 << 30;

const SECOND_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The settings in the attribute, without defaults.
#[derive(Debug, Default)]
pub(crate) struct HandlerSettings {
    pub(crate) kind: Option<String>,
    pub(crate) alias: Option<String>,
    pub(crate) steps: Option<bool>,
    pub(crate) typed: Option<bool>,
    timeout_ms: Option<u64>,
    max_attempts: Option<u32>,
    backoff: Option<Backoff>,
    keep_results: Option<bool>,
    memory_bytes: Option<u64>,
    http: Option<Vec<String>>,
    env: Option<Vec<String>>,
    secrets: Option<Vec<String>>,
    state: Option<bool>,
    enqueue: Option<Vec<String>>,
    sql: Option<String>,
    cron: Option<String>,
    tz: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Backoff {
    base_ms: u64,
    max_ms: u64,
    jitter_percent: u64,
}

impl Parse for HandlerSettings {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let mut settings = Self::default();
        let mut errors = None;

        while !input.is_empty() {
            let key = input.call(Ident::parse_any)?;
            let has_value = input.parse::<Option<Token![=]>>()?.is_some();
            let parsed = if has_value {
                settings.parse_value(&key, input)
            } else if key == "typed" {
                set_once(&mut settings.typed, &key, true)
            } else {
                return Err(Error::new(
                    key.span(),
                    format!("`{key}` wants a value: {key} = ..."),
                ));
            };

            if let Err(error) = parsed {
                add_error(&mut errors, error);
                skip_value(input)?;
            }
            if !input.is_empty() {
                input.parse::<Token![,]>()?;
            }
        }

        if let Some(errors) = errors {
            return Err(errors);
        }
        if settings.tz.is_some() && settings.cron.is_none() {
            return Err(input.error("`tz` is the time zone of `cron`, which is not set"));
        }
        Ok(settings)
    }
}

impl HandlerSettings {
    /// Parses and stores the value of `key`. A value of the wrong type may stay in `input`.
    fn parse_value(&mut self, key: &Ident, input: ParseStream<'_>) -> Result<()> {
        match key.to_string().as_str() {
            "kind" => set_once(&mut self.kind, key, parse_name(input)?.value()),
            "alias" => set_once(&mut self.alias, key, parse_name(input)?.value()),
            "timeout" => {
                let value = parse_string(input, parse_timeout_ms)?;
                set_once(&mut self.timeout_ms, key, value)
            }
            "max_attempts" => {
                let value = parse_max_attempts(input)?;
                set_once(&mut self.max_attempts, key, value)
            }
            "backoff" => {
                let value = parse_string(input, parse_backoff)?;
                set_once(&mut self.backoff, key, value)
            }
            "keep_results" => {
                let value = input.parse::<LitBool>()?.value;
                set_once(&mut self.keep_results, key, value)
            }
            "steps" => set_once(&mut self.steps, key, input.parse::<LitBool>()?.value),
            "typed" => set_once(&mut self.typed, key, input.parse::<LitBool>()?.value),
            "memory" => {
                let value = parse_string(input, parse_memory_bytes)?;
                set_once(&mut self.memory_bytes, key, value)
            }
            "http" => {
                let value = parse_string_list(input, check_http_target)?;
                set_once(&mut self.http, key, value)
            }
            "env" => {
                let value = parse_string_list(input, check_name)?;
                set_once(&mut self.env, key, value)
            }
            "secrets" => {
                let value = parse_string_list(input, check_name)?;
                set_once(&mut self.secrets, key, value)
            }
            "state" => {
                let value = input.parse::<LitBool>()?.value;
                set_once(&mut self.state, key, value)
            }
            "enqueue" => {
                let value = parse_string_list(input, check_kind_pattern)?;
                set_once(&mut self.enqueue, key, value)
            }
            "sql" => {
                let value = parse_string(input, parse_sql_access)?;
                set_once(&mut self.sql, key, value)
            }
            "cron" => {
                let value = parse_string(input, parse_cron)?;
                set_once(&mut self.cron, key, value)
            }
            "tz" => {
                let value = parse_string(input, parse_time_zone)?;
                set_once(&mut self.tz, key, value)
            }
            other => Err(Error::new(
                key.span(),
                format!(
                    "unknown setting `{other}`: there are kind, alias, timeout, max_attempts, backoff, keep_results, memory, http, env, \
                     secrets, state, enqueue, sql, steps, typed, cron and tz"
                ),
            )),
        }
    }

    /// The handler's line in the custom section: a JSON object with only the given settings. The SDK adds the alias, which
    /// may come from the payload's type.
    pub(crate) fn declaration(&self) -> String {
        let mut line = String::new();
        if let Some(ms) = self.timeout_ms {
            _ = write!(line, ",\"timeout_ms\":{ms}");
        }
        if let Some(attempts) = self.max_attempts {
            _ = write!(line, ",\"max_attempts\":{attempts}");
        }
        if let Some(Backoff {
            base_ms,
            max_ms,
            jitter_percent,
        }) = self.backoff
        {
            let jitter = jitter_percent as f64 / 100.0;
            _ = write!(
                line,
                ",\"backoff\":{{\"base_ms\":{base_ms},\"max_ms\":{max_ms},\"jitter\":{jitter:?}}}"
            );
        }
        if self.keep_results == Some(true) {
            line.push_str(",\"keep_results\":true");
        }
        if self.steps == Some(true) {
            line.push_str(",\"steps\":true");
        }

        if let Some(bytes) = self.memory_bytes {
            _ = write!(line, ",\"memory_bytes\":{bytes}");
        }

        let lists = [
            ("http", &self.http),
            ("env", &self.env),
            ("secrets", &self.secrets),
            ("enqueue", &self.enqueue),
        ];
        for (key, list) in lists {
            let Some(list) = list else { continue };
            // The checks allow no character that JSON would escape.
            let quoted: Vec<String> = list.iter().map(|text| format!("\"{text}\"")).collect();
            _ = write!(line, ",\"{key}\":[{}]", quoted.join(","));
        }
        if let Some(state) = self.state {
            _ = write!(line, ",\"state\":{state}");
        }

        for (key, value) in [("sql", &self.sql), ("cron", &self.cron), ("tz", &self.tz)] {
            if let Some(value) = value {
                _ = write!(line, ",\"{key}\":\"{value}\"");
            }
        }

        line.push_str(SDK_FEATURES);
        line.push_str("}\n");
        line
    }
}

/// Checks the name of a kind, a secret or an environment variable.
pub(crate) fn check_name(name: &str) -> std::result::Result<(), String> {
    let is_word_byte = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let first_ok = name.bytes().next().is_some_and(is_word_byte);
    let rest_ok = name
        .bytes()
        .all(|b| is_word_byte(b) || matches!(b, b'.' | b'-'));
    if first_ok && rest_ok && name.len() <= KIND_BYTES_MAX {
        return Ok(());
    }

    Err(format!(
        "invalid name {name:?}: expected 1 to {KIND_BYTES_MAX} characters of A-Z a-z 0-9 _ . -, the first a letter, a digit or _"
    ))
}

/// Parses a kind or an alias.
pub(crate) fn parse_name(input: ParseStream<'_>) -> Result<LitStr> {
    let name: LitStr = input.parse()?;
    check_name(&name.value()).map_err(|message| Error::new(name.span(), message))?;
    Ok(name)
}

pub(crate) fn check_alias(kind: &str, alias: &str, span: Span) -> Result<()> {
    if alias == kind {
        let message = "`alias` is the old name of a renamed kind, so it must differ from the kind";
        return Err(Error::new(span, message));
    }
    Ok(())
}

fn add_error(errors: &mut Option<Error>, error: Error) {
    match errors {
        Some(errors) => errors.combine(error),
        None => *errors = Some(error),
    }
}

fn set_once<T>(slot: &mut Option<T>, key: &Ident, value: T) -> Result<()> {
    if slot.replace(value).is_some() {
        return Err(Error::new(key.span(), format!("`{key}` is set twice")));
    }
    Ok(())
}

/// Skips the rest of an invalid value, up to the next comma.
fn skip_value(input: ParseStream<'_>) -> Result<()> {
    while !input.is_empty() && !input.peek(Token![,]) {
        input.parse::<proc_macro2::TokenTree>()?;
    }
    Ok(())
}

fn parse_max_attempts(input: ParseStream<'_>) -> Result<u32> {
    let literal: LitInt = input.parse()?;
    match literal.base10_parse() {
        Ok(attempts @ 1..=MAX_ATTEMPTS_MAX) => Ok(attempts),
        _ => Err(Error::new(
            literal.span(),
            format!("max_attempts is a number from 1 to {MAX_ATTEMPTS_MAX}"),
        )),
    }
}

/// Parses a string literal, and converts its text. An error points to the literal.
fn parse_string<T>(
    input: ParseStream<'_>,
    convert: fn(&str) -> std::result::Result<T, String>,
) -> Result<T> {
    let literal: LitStr = input.parse()?;
    convert(&literal.value()).map_err(|message| Error::new(literal.span(), message))
}

/// Parses a list of string literals. Each invalid one gets its own error.
fn parse_string_list(
    input: ParseStream<'_>,
    check: fn(&str) -> std::result::Result<(), String>,
) -> Result<Vec<String>> {
    let content;
    syn::bracketed!(content in input);
    let literals =
        content.parse_terminated(|input: ParseStream<'_>| input.parse::<LitStr>(), Token![,])?;

    let mut errors = None;
    for literal in &literals {
        if let Err(message) = check(&literal.value()) {
            add_error(&mut errors, Error::new(literal.span(), message));
        }
    }

    match errors {
        Some(errors) => Err(errors),
        None => Ok(literals.iter().map(LitStr::value).collect()),
    }
}

fn parse_sql_access(text: &str) -> std::result::Result<String, String> {
    match text {
        "read" | "autocommit" | "write" => Ok(text.to_owned()),
        _ => Err(format!(
            "expected \"read\", \"autocommit\" or \"write\", got {text:?}"
        )),
    }
}

/// Checks a cron expression roughly. The runner applies the exact rule when it loads the module.
fn parse_cron(text: &str) -> std::result::Result<String, String> {
    let field_count = text.split_whitespace().count();
    let has_known_form =
        text.contains(['@', '(']) || text.starts_with("every ") || (5..=8).contains(&field_count);
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b" */,-#+@:.?()=_".contains(&b);
    if has_known_form && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }

    Err(format!(
        "cron is an expression such as \"0 2 * * *\", \"@daily\" or \"@every 30s\", not {text:?}"
    ))
}

/// Checks only the characters of a time zone's name.
fn parse_time_zone(text: &str) -> std::result::Result<String, String> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"/_+-".contains(&b);
    if !text.is_empty() && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }

    Err(format!(
        "tz is a time zone such as \"Europe/Berlin\", not {text:?}"
    ))
}

/// Checks a scheme, host and port roughly. The runner applies the exact rule when it loads the
/// module.
fn check_http_target(text: &str) -> std::result::Result<(), String> {
    let host = ["https://", "http://"]
        .iter()
        .find_map(|scheme| text.strip_prefix(scheme));
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-._:*[]".contains(&b);
    if host.is_some_and(|host| !host.is_empty() && host.bytes().all(is_allowed)) {
        return Ok(());
    }

    Err(format!(
        "http lists targets of scheme, host and port, as in \"https://api.example.com\" or \"https://*.example.com\", not {text:?}"
    ))
}

/// Accepts a kind, or a prefix of kinds followed by `*`.
fn check_kind_pattern(text: &str) -> std::result::Result<(), String> {
    match text.strip_suffix('*') {
        Some("") => Ok(()),
        Some(prefix) => check_name(prefix),
        None => check_name(text),
    }
}

fn parse_memory_bytes(text: &str) -> std::result::Result<u64, String> {
    let invalid = || format!("memory is a size from 64KiB to 4GiB, as in \"64MiB\", not {text:?}");

    let digit_count = text.bytes().take_while(u8::is_ascii_digit).count();
    let count: u64 = text[..digit_count].parse().map_err(|_| invalid())?;
    let unit = match text[digit_count..].trim() {
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        _ => return Err(invalid()),
    };

    match count.checked_mul(unit) {
        Some(bytes @ MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX) => Ok(bytes),
        _ => Err(invalid()),
    }
}

fn parse_timeout_ms(text: &str) -> std::result::Result<u64, String> {
    match parse_duration_ms(text)? {
        ms @ 1..=TIMEOUT_MS_MAX => Ok(ms),
        _ => Err(format!("timeout is a span from 1ms to 24h, not {text:?}")),
    }
}

fn parse_backoff(text: &str) -> std::result::Result<Backoff, String> {
    let invalid = || {
        format!(
            "backoff is \"exp(15s, 1h)\" (first and longest wait), \"exp(15s, 1h, 10%)\" (with jitter), \"fixed(30s)\" or \"none\", not {text:?}"
        )
    };

    if text.trim() == "none" {
        return Ok(Backoff {
            base_ms: 0,
            max_ms: 0,
            jitter_percent: 0,
        });
    }

    let (name, rest) = text.trim().split_once('(').ok_or_else(invalid)?;
    let arguments = rest.strip_suffix(')').ok_or_else(invalid)?;
    let parts: Vec<&str> = arguments.split(',').map(str::trim).collect();
    let (base, max, jitter) = match (name.trim_end(), parts.as_slice()) {
        ("exp", [base, max]) => (base, max, None),
        ("exp", [base, max, jitter]) => (base, max, Some(jitter)),
        ("fixed", [delay]) => (delay, delay, None),
        _ => return Err(invalid()),
    };

    let base_ms = parse_duration_ms(base)?;
    let max_ms = parse_duration_ms(max)?;
    if base_ms > max_ms {
        return Err(format!(
            "the first wait of a backoff is not longer than the longest: {base} > {max}"
        ));
    }
    if max_ms > BACKOFF_MS_MAX {
        return Err(format!("a backoff waits 366d at most, not {max}"));
    }

    let jitter_percent = match jitter {
        Some(jitter) => parse_jitter_percent(jitter)?,
        None => JITTER_PERCENT_DEFAULT,
    };
    Ok(Backoff {
        base_ms,
        max_ms,
        jitter_percent,
    })
}

fn parse_jitter_percent(text: &str) -> std::result::Result<u64, String> {
    if let Some(digits) = text.strip_suffix('%')
        && let Ok(percent @ 0..=100) = digits.trim().parse()
    {
        return Ok(percent);
    }

    Err(format!("jitter is 0% to 100%, not {text:?}"))
}

/// Parses a duration such as `250ms`, `3s` or `1m30s`.
fn parse_duration_ms(text: &str) -> std::result::Result<u64, String> {
    let invalid = || {
        format!("{text:?} is no span of time: expected a number and ms, s, m, h or d, as in \"3s\"")
    };
    let mut rest = text.trim();
    let mut total_ms: u64 = 0;

    loop {
        let digit_count = rest.bytes().take_while(u8::is_ascii_digit).count();
        let count: u64 = rest[..digit_count].parse().map_err(|_| invalid())?;
        rest = &rest[digit_count..];

        let letter_count = rest.bytes().take_while(u8::is_ascii_alphabetic).count();
        let unit_ms = match &rest[..letter_count] {
            "ms" => 1,
            "s" => SECOND_MS,
            "m" => MINUTE_MS,
            "h" => HOUR_MS,
            "d" => DAY_MS,
            _ => return Err(invalid()),
        };

        total_ms = count
            .checked_mul(unit_ms)
            .and_then(|ms| total_ms.checked_add(ms))
            .ok_or_else(invalid)?;
        rest = &rest[letter_count..];
        if rest.is_empty() {
            return Ok(total_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(settings: &str) -> std::result::Result<String, String> {
        let settings: HandlerSettings =
            syn::parse_str(settings).map_err(|error: Error| error.to_string())?;
        let line = settings.declaration().replace(SDK_FEATURES, "");
        Ok(format!("{{\"kind\":\"k\"{line}"))
    }

    #[test]
    fn the_declaration_has_only_the_given_settings() {
        assert_eq!(declared("").unwrap(), "{\"kind\":\"k\"}\n");
        assert_eq!(
            declared("keep_results = false").unwrap(),
            "{\"kind\":\"k\"}\n"
        );
        assert_eq!(
            declared(
                r#"timeout = "3s", max_attempts = 5, backoff = "exp(15s, 1h, 10%)", keep_results = true,"#
            )
            .unwrap(),
            concat!(
                r#"{"kind":"k","timeout_ms":3000,"max_attempts":5,"#,
                r#""backoff":{"base_ms":15000,"max_ms":3600000,"jitter":0.1},"keep_results":true}"#,
                "\n"
            )
        );
    }

    #[test]
    fn memory_and_permissions_are_declared() {
        assert_eq!(
            declared(
                r#"memory = "64MiB", http = ["https://a.b", "http://*.c.d:8080"], env = ["TZ"], secrets = [], state = true, enqueue = ["a", "b_*", "*"]"#
            )
            .unwrap(),
            concat!(
                r#"{"kind":"k","memory_bytes":67108864,"http":["https://a.b","http://*.c.d:8080"],"env":["TZ"],"#,
                r#""secrets":[],"enqueue":["a","b_*","*"],"state":true}"#,
                "\n"
            )
        );
    }

    #[test]
    fn a_schedule_is_declared_with_its_time_zone() {
        assert!(declared(r#"cron = "every 15s""#).is_ok());
        assert_eq!(
            declared(r#"cron = "0 2 * * MON-FRI", tz = "Europe/Berlin""#).unwrap(),
            "{\"kind\":\"k\",\"cron\":\"0 2 * * MON-FRI\",\"tz\":\"Europe/Berlin\"}\n"
        );
    }

    #[test]
    fn invalid_schedules_sizes_and_permissions_are_rejected() {
        for bad in [
            r#"cron = "0 2 * *""#,
            r#"cron = "0 2 * * \"""#,
            r#"tz = "UTC""#,
            r#"cron = "@daily", tz = "Europe Berlin""#,
            r#"memory = "64""#,
            r#"memory = "1KiB""#,
            r#"memory = "5GiB""#,
            r#"memory = "999999999999GiB""#,
            "memory = 64",
            r#"http = "https://a.b""#,
            r#"http = ["a.b"]"#,
            r#"http = ["https://"]"#,
            r#"http = ["https://a.b/c"]"#,
            r#"http = ["https://u@a.b"]"#,
            r#"http = ["https://a\"b"]"#,
            r#"env = ["A B"]"#,
            "env = [5]",
            r#"secrets = [""]"#,
            "state = 1",
            r#"enqueue = ["a*b"]"#,
            r#"enqueue = ["-*"]"#,
            r#"state = true, state = true"#,
        ] {
            assert!(declared(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn each_invalid_element_of_a_list_gets_its_own_error() {
        let error =
            syn::parse_str::<HandlerSettings>(r#"http = ["a", "b"], enqueue = ["?"]"#).unwrap_err();
        assert_eq!(error.into_iter().count(), 3, "each at its own place");
    }

    #[test]
    fn durations_are_numbers_with_units() {
        for (text, ms) in [
            ("250ms", 250),
            ("3s", 3_000),
            (" 1m30s ", 90_000),
            ("2h", 7_200_000),
            ("1d", 86_400_000),
        ] {
            assert_eq!(parse_duration_ms(text), Ok(ms), "{text}");
        }
        for bad in [
            "",
            "abc",
            "3",
            "s",
            "-3s",
            "1.5s",
            "3 s",
            "3sec",
            "99999999999999999999s",
            "99999999999999999h",
            "3é",
        ] {
            assert!(parse_duration_ms(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn backoffs_come_in_three_forms() {
        let exp = Backoff {
            base_ms: 15_000,
            max_ms: 3_600_000,
            jitter_percent: 20,
        };
        assert_eq!(parse_backoff("exp(15s, 1h)"), Ok(exp));
        assert_eq!(
            parse_backoff("exp(15s,1h,0%)"),
            Ok(Backoff {
                jitter_percent: 0,
                ..exp
            })
        );
        assert_eq!(
            parse_backoff("fixed(30s)"),
            Ok(Backoff {
                base_ms: 30_000,
                max_ms: 30_000,
                jitter_percent: 20
            })
        );
        assert_eq!(
            parse_backoff("none"),
            Ok(Backoff {
                base_ms: 0,
                max_ms: 0,
                jitter_percent: 0
            })
        );
        for bad in [
            "",
            "exp",
            "exp()",
            "exp(1s)",
            "exp(2s, 1s)",
            "exp(1s, 2s, 101%)",
            "exp(1s, 2s, 3)",
            "fixed(1s, 2s)",
            "exp(1s, 9999d)",
            "lin(1s)",
        ] {
            assert!(parse_backoff(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn kinds_follow_the_rule_for_names() {
        for good in ["a", "order_close", "A-1.b", "_x", "0", &"k".repeat(128)] {
            assert!(check_name(good).is_ok(), "{good}");
        }
        for bad in [
            "",
            "a b",
            "-a",
            ".a",
            "é",
            "a:b",
            "a/b",
            "a\"b",
            "a\n",
            &"k".repeat(129),
        ] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn all_invalid_settings_are_reported_together() {
        let error =
            syn::parse_str::<HandlerSettings>(r#"timeout = "abc", retries = 3, max_attempts = 0"#)
                .unwrap_err();
        let messages: Vec<String> = error.into_iter().map(|error| error.to_string()).collect();
        assert_eq!(messages.len(), 3, "{messages:?}");
        assert!(
            messages[0].contains("\"abc\" is no span of time"),
            "{messages:?}"
        );
        assert!(
            messages[1].contains("unknown setting `retries`"),
            "{messages:?}"
        );
        assert!(messages[2].contains("from 1 to 1000"), "{messages:?}");
    }

    #[test]
    fn settings_need_one_value_of_the_right_type_and_range() {
        for bad in [
            r#"timeout = "0s""#,
            r#"timeout = "25h""#,
            "max_attempts = 1001",
            "max_attempts = -1",
            r#"max_attempts = "5""#,
            "timeout = 3",
            r#"kind = "a b""#,
            r#"timeout = "1s", timeout = "2s""#,
            "keep_results = 1",
            "keep_results",
        ] {
            assert!(declared(bad).is_err(), "{bad}");
        }
        assert!(declared(r#"timeout = "1ms", max_attempts = 1000"#).is_ok());
        assert!(declared(r#"timeout = "24h", max_attempts = 1"#).is_ok());
    }
}
