//! Finds the variables of a manifest that a module in TypeScript or Python has read during its build.

use std::collections::BTreeSet;

use hourhand_core::names::Name;
use hourhand_sandbox::{EarlyRead, HandlerMetadata};
use hourhand_util::problems::Problems;

use super::Effective;

/// The longest text of a module in a message, in characters.
const TEXT_MAX: usize = 200;

/// Rejects or notes each such variable that a handler gets. All handlers of a module share its top-level code.
pub(super) fn check(file: &str, declared: &[HandlerMetadata], all: &mut [(Name, Effective)]) -> Problems {
    let (mut problems, mut seen) = (Problems::default(), BTreeSet::new());
    for (_, Effective { grants, notes, .. }) in all {
        for (name, value) in grants.env.iter().filter(|(name, _)| seen.insert(name.clone())) {
            let reads = declared.iter().flat_map(|handler| &handler.early_env);
            let missed = reads.filter(|read| covers(read, name) && !read.assumed.contains(value));
            let Some(read) = missed.min_by_key(|read| read.warn_only) else {
                continue;
            };
            let place = shown(&read.place);
            let remedy = shown(read.remedy.as_deref().unwrap_or("read it inside a handler"));
            let what = if read.name == "*" { "all variables" } else { "this variable" };
            let fact = format!("{file}: allow.env.{name}: {place} read {what} during the build");
            match read.warn_only {
                true => notes.push(format!("{fact}, and may ignore the value: apply it inside a handler")),
                false => problems.push(format!("{fact}, so jobs would ignore it: {remedy}")),
            }
        }
    }
    problems
}

fn shown(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(TEXT_MAX).collect()
}

fn covers(read: &EarlyRead, variable: &str) -> bool {
    let (name, part) = match read.name.strip_suffix('*') {
        Some(prefix) => (prefix, variable.get(..prefix.len())),
        None => (&*read.name, Some(variable)),
    };
    part.is_some_and(|part| part == name || read.any_case && part.eq_ignore_ascii_case(name))
}
