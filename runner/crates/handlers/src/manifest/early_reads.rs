//! Finds the variables of a manifest that a module in TypeScript or Python has read during its build.

use hourhand_sandbox::{BuildTimeEnvRead, HandlerMetadata};
use hourhand_util::problems::ValidationErrors;

use super::{EnvVarSource, Manifest, RequestedEnvVar};

/// The longest text of a module in a message, in characters.
const MESSAGE_CHARS_MAX: usize = 200;

/// Returns warnings about variables that the module read during its build. All handlers of a module
/// share its top-level code.
/// `granted` has the values that a runner passes through, as far as they are known.
///
/// # Errors
/// A line for each variable that jobs would ignore.
pub(crate) fn check(
    declared: &[HandlerMetadata],
    manifest: Option<&Manifest>,
    granted: &[&(String, String)],
) -> Result<Vec<String>, ValidationErrors> {
    let mut problems = ValidationErrors::default();
    let mut notes = Vec::new();
    let Some(Manifest { file, allow, .. }) = manifest else {
        return Ok(notes);
    };

    for RequestedEnvVar { name, value } in &allow.env {
        let value = match value {
            EnvVarSource::Literal(text) => Some(text),
            EnvVarSource::RunnerVariable(_) => granted
                .iter()
                .find(|(granted_name, _)| granted_name == name)
                .map(|(_, text)| text),
        };
        let Some(read) = most_severe_stale_read(declared, name, value) else {
            continue;
        };

        let location = sanitize_for_message(&read.place);
        let remedy =
            sanitize_for_message(read.remedy.as_deref().unwrap_or("read it inside a handler"));
        let variables = if read.name == "*" {
            "all variables"
        } else {
            "this variable"
        };
        let fact =
            format!("{file}: allow.env.{name}: {location} read {variables} during the build");
        if read.warn_only {
            notes.push(format!(
                "{fact}, and may ignore the value: apply it inside a handler"
            ));
        } else {
            problems.push(format!("{fact}, so jobs would ignore it: {remedy}"));
        }
    }

    problems.into_result(notes)
}

/// Finds a build-time read of the variable that did not assume `value`, preferring an error to a
/// warning. An unknown `value` may equal any assumed one.
fn most_severe_stale_read<'a>(
    declared: &'a [HandlerMetadata],
    variable: &str,
    value: Option<&String>,
) -> Option<&'a BuildTimeEnvRead> {
    let may_have_assumed_value = |read: &BuildTimeEnvRead| match value {
        Some(value) => read.assumed.contains(value),
        None => !read.assumed.is_empty(),
    };

    declared
        .iter()
        .flat_map(|handler| &handler.early_env)
        .filter(|read| matches_variable(read, variable) && !may_have_assumed_value(read))
        .min_by_key(|read| read.warn_only)
}

fn sanitize_for_message(text: &str) -> String {
    text.chars()
        .filter(|c| !c.is_control())
        .take(MESSAGE_CHARS_MAX)
        .collect()
}

fn matches_variable(read: &BuildTimeEnvRead, variable: &str) -> bool {
    let is_same = |a: &str, b: &str| a == b || (read.any_case && a.eq_ignore_ascii_case(b));

    match read.name.strip_suffix('*') {
        Some(prefix) => variable
            .get(..prefix.len())
            .is_some_and(|start| is_same(start, prefix)),
        None => is_same(variable, &read.name),
    }
}
