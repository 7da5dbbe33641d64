//! Finds the variables of a manifest that a module in TypeScript or Python has read during its build.

use hourhand_sandbox::{EarlyRead, HandlerMetadata};
use hourhand_util::problems::Problems;

use super::{EnvAsk, EnvValue, Manifest};

/// The longest text of a module in a message, in characters.
const TEXT_MAX: usize = 200;

/// The warnings about such variables. All handlers of a module share its top-level code.
/// `granted` has the values that a runner passes through, as far as they are known.
///
/// # Errors
/// A line for each variable that jobs would ignore.
pub(crate) fn check(
    declared: &[HandlerMetadata],
    manifest: Option<&Manifest>,
    granted: &[&(String, String)],
) -> Result<Vec<String>, Problems> {
    let (mut problems, mut notes) = (Problems::default(), Vec::new());
    let Some(Manifest { file, allow, .. }) = manifest else {
        return Ok(notes);
    };
    for EnvAsk { name, value } in &allow.env {
        let value = match value {
            EnvValue::Text(text) => Some(text),
            EnvValue::Runner(_) => granted
                .iter()
                .find(|(it, _)| it == name)
                .map(|(_, text)| text),
        };
        let may_fit = |read: &EarlyRead| {
            read.assumed
                .iter()
                .any(|it| value.is_none_or(|value| value == it))
        };
        let reads = declared.iter().flat_map(|handler| &handler.early_env);
        let missed = reads.filter(|read| covers(read, name) && !may_fit(read));
        let Some(read) = missed.min_by_key(|read| read.warn_only) else {
            continue;
        };
        let place = shown(&read.place);
        let remedy = shown(read.remedy.as_deref().unwrap_or("read it inside a handler"));
        let what = if read.name == "*" {
            "all variables"
        } else {
            "this variable"
        };
        let fact = format!("{file}: allow.env.{name}: {place} read {what} during the build");
        match read.warn_only {
            true => notes.push(format!(
                "{fact}, and may ignore the value: apply it inside a handler"
            )),
            false => problems.push(format!("{fact}, so jobs would ignore it: {remedy}")),
        }
    }
    problems.or(notes)
}

fn shown(text: &str) -> String {
    text.chars()
        .filter(|c| !c.is_control())
        .take(TEXT_MAX)
        .collect()
}

fn covers(read: &EarlyRead, variable: &str) -> bool {
    let (name, part) = match read.name.strip_suffix('*') {
        Some(prefix) => (prefix, variable.get(..prefix.len())),
        None => (&*read.name, Some(variable)),
    };
    part.is_some_and(|part| part == name || read.any_case && part.eq_ignore_ascii_case(name))
}
