//! The Lua scripts, embedded in the binary. Each file below lua/ is one command, but lua/includes/
//! has the shared parts. A line `--- @include name` is replaced by that part, once per script.
//! Other programs copy lua/enqueue.lua as a single file, so `make reference` writes it from
//! lua/work/enqueue.lua.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, LazyLock};

/// A script for Redis. It is assembled at its first use, because a command needs only a few of
/// them.
#[derive(Debug)]
pub(crate) struct LuaScript {
    pub(crate) name: &'static str,
    text: LazyLock<ScriptText, Box<dyn FnOnce() -> ScriptText + Send>>,
}

/// The text of a script, with the digest by which it is called.
#[derive(Debug)]
pub(crate) struct ScriptText {
    pub(crate) body: String,
    pub(crate) sha: String,
}

impl Deref for LuaScript {
    type Target = ScriptText;

    fn deref(&self) -> &ScriptText {
        &self.text
    }
}

/// A deliberate change of a Lua file, for tests/mutants. Users can't configure it.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct LuaScriptMutation {
    /// The name of a command or an include: `settle`, `includes/past`.
    pub file: String,
    /// The text to replace. It must occur.
    pub find: String,
    /// The new text.
    pub replace: String,
}

/// Why a script could not be assembled.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ScriptAssemblyError {
    /// No file has this name.
    #[error("include {0:?} is missing")]
    Missing(String),
    /// The file includes itself, through others.
    #[error("include {0:?} includes itself")]
    Circular(String),
    /// The text of an edit does not occur.
    #[error("the edit of {0:?} does not apply: its text does not occur there")]
    EditDoesNotApply(String),
}

macro_rules! lua {
    ($($directory:literal: $($name:ident)+;)+) => {
        /// Every script by its command's name.
        #[derive(Debug)]
        pub(crate) struct LuaScripts { $($(pub(crate) $name: LuaScript,)+)+ }

        impl LuaScripts {
            pub(crate) fn load(edits: &[LuaScriptMutation]) -> Result<Self, ScriptAssemblyError> {
                let mut files: Vec<(String, String)> = Vec::new();
                for (name, text) in [$($((
                    stringify!($name),
                    include_str!(concat!("../../lua/", $directory, stringify!($name), ".lua")),
                ),)+)+] {
                    files.push((name.to_owned(), text.to_owned()));
                }
                for (name, text) in INCLUDES {
                    files.push((format!("includes/{name}"), (*text).to_owned()));
                }

                apply_edits(edits, &mut files)?;
                if cfg!(test) || !edits.is_empty() {
                    $($(assemble(stringify!($name), &files)?;)+)+
                }

                let files = Arc::from(files);
                Ok(Self { $($($name: LuaScript::new(stringify!($name), &files),)+)+ })
            }

            fn all(&self) -> Vec<&LuaScript> {
                vec![$($(&self.$name,)+)+]
            }
        }
    };
}

lua! {
    "work/": enqueue enqueue_plain claim claim_lane give_keys settle complete commit logs heartbeat reclaim offer
        prune trim apply_rows apply_changes;
    "operate/": blocked cancel counts delete due_by_minute edit free_ids kept_ids list locate pause purge recall
        release requeue reschedule resume view;
    "operate/batches/": batch batches delete_batch;
    "operate/keys/": backlog_step held_step key_jobs keys;
    "records/": add_token change_canaries change_schedules copy_journal add_minute_counts prune_journals minute_counts_since scan
        state_change state_delete state_read withdraw_schedules write_journals;
    "maintain/": check_permissions check_references check_sequence copy_note count_jobs examine export
        identity import key_types migrate quarantine_key;
    "shards/": arrive ask_ids depart has_room read_outbox shard_map wants_jobs;
}

macro_rules! includes {
    ($($name:literal),*) => {
        const INCLUDES: &[(&str, &str)] =
            &[$(($name, include_str!(concat!("../../lua/includes/", $name, ".lua")))),*];
    };
}

includes!(
    "arguments",
    "attached",
    "base36",
    "batch_seen",
    "batches",
    "cancelling",
    "chunked",
    "claim/heads",
    "claim/indexes",
    "claim/keyed_lanes",
    "claim/leasing",
    "claim/limits",
    "claim/postponing",
    "claim/request",
    "claim/selection",
    "clock",
    "commit_arguments",
    "commit_jobs",
    "commit_state",
    "damaged",
    "dates",
    "done",
    "due_since",
    "ended",
    "enqueue_decide",
    "enqueue_write",
    "exact_sums",
    "facts",
    "fail",
    "finding",
    "finish",
    "flush",
    "follow_ups",
    "gates",
    "globals",
    "held_lease",
    "holders",
    "ids",
    "job",
    "job_load",
    "job_reader",
    "journals",
    "key_lines",
    "lanes",
    "lease",
    "leased",
    "limits",
    "logs",
    "marks",
    "member",
    "memoized",
    "metadata",
    "name",
    "order",
    "outbox",
    "past",
    "permissions",
    "rates",
    "record",
    "record_text",
    "repeats",
    "requeue",
    "rescheduling",
    "reserved",
    "row_results",
    "row_rules",
    "rows",
    "schedules",
    "sequence",
    "session",
    "stage",
    "state",
    "text_checks",
    "trimming",
    "waiting"
);

/// The text of each script by its name, for tests and for the released lua/enqueue.lua.
#[doc(hidden)]
pub fn script_texts() -> BTreeMap<&'static str, String> {
    let mut texts = BTreeMap::new();
    if let Ok(scripts) = LuaScripts::load(&[]) {
        for script in scripts.all() {
            texts.insert(script.name, script.body.clone());
        }
    }
    texts
}

impl LuaScripts {
    /// Prepends lua/includes/guard.lua to the scripts that create jobs.
    pub(crate) fn with_shard_guard(self) -> Self {
        let guard = concat!("\n", include_str!("../../lua/includes/guard.lua"));
        // The shebang stays the first line.
        let guarded = |script: LuaScript| {
            LuaScript::lazy(script.name, move || script.body.replacen('\n', guard, 1))
        };

        Self {
            enqueue: guarded(self.enqueue),
            enqueue_plain: guarded(self.enqueue_plain),
            commit: guarded(self.commit),
            arrive: guarded(self.arrive),
            apply_rows: guarded(self.apply_rows),
            apply_changes: guarded(self.apply_changes),
            ..self
        }
    }
}

impl LuaScript {
    fn new(name: &'static str, files: &Arc<[(String, String)]>) -> Self {
        let files = Arc::clone(files);
        // Only an edit can break a script, and `load` has checked those.
        let broken = |error| format!("return redis.error_reply([[broken script: {error}]])");
        Self::lazy(name, move || assemble(name, &files).unwrap_or_else(broken))
    }

    /// This script for a call whose arguments are [packed](super::arguments::pack) into one.
    pub(crate) fn with_packed_arguments(&self) -> Self {
        let unpack =
            "\nfor i, argument in ipairs(cmsgpack.unpack(ARGV[1])) do ARGV[i] = argument end\n";
        // The shebang stays the first line.
        let body = self.body.replacen('\n', unpack, 1);
        Self::lazy(self.name, || body)
    }

    fn lazy(name: &'static str, body: impl FnOnce() -> String + Send + 'static) -> Self {
        let text = || {
            let body = body();
            ScriptText {
                sha: redis::Script::new(&body).get_hash().to_owned(),
                body,
            }
        };

        Self {
            name,
            text: LazyLock::new(Box::new(text)),
        }
    }
}

/// The text of a script with its includes.
fn assemble(name: &str, files: &[(String, String)]) -> Result<String, ScriptAssemblyError> {
    const INITIAL_CAPACITY: usize = 32 << 10;

    let mut body = String::with_capacity(INITIAL_CAPACITY);
    let source =
        file_text(name, files).ok_or_else(|| ScriptAssemblyError::Missing(name.to_owned()))?;
    expand_includes(source, files, &mut Vec::new(), &mut Vec::new(), &mut body)?;
    Ok(body)
}

fn apply_edits(
    edits: &[LuaScriptMutation],
    files: &mut [(String, String)],
) -> Result<(), ScriptAssemblyError> {
    for edit in edits {
        match files.iter_mut().find(|(name, _)| *name == edit.file) {
            Some((_, text)) if text.contains(&edit.find) => {
                *text = text.replace(&edit.find, &edit.replace)
            }
            _ => return Err(ScriptAssemblyError::EditDoesNotApply(edit.file.clone())),
        }
    }
    Ok(())
}

fn file_text<'a>(name: &str, files: &'a [(String, String)]) -> Option<&'a str> {
    files
        .iter()
        .find(|(known, _)| known == name)
        .map(|(_, text)| text.as_str())
}

/// Appends `source` to `body` with its includes. Each include is added once.
fn expand_includes<'a>(
    source: &'a str,
    files: &'a [(String, String)],
    include_stack: &mut Vec<&'a str>,
    included: &mut Vec<&'a str>,
    body: &mut String,
) -> Result<(), ScriptAssemblyError> {
    for line in source.lines() {
        let Some(name) = line.strip_prefix("--- @include ").map(str::trim) else {
            body.push_str(line);
            body.push('\n');
            continue;
        };

        if include_stack.contains(&name) {
            return Err(ScriptAssemblyError::Circular(name.to_owned()));
        }
        if included.contains(&name) {
            continue;
        }

        let text = file_text(&format!("includes/{name}"), files)
            .ok_or_else(|| ScriptAssemblyError::Missing(name.to_owned()))?;
        included.push(name);
        include_stack.push(name);
        expand_includes(text, files, include_stack, included, body)?;
        include_stack.pop();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(source: &str, includes: &[(&str, &str)]) -> Result<String, ScriptAssemblyError> {
        let files: Vec<_> = includes
            .iter()
            .map(|(n, t)| (format!("includes/{n}"), (*t).to_owned()))
            .collect();
        let mut body = String::new();
        expand_includes(source, &files, &mut Vec::new(), &mut Vec::new(), &mut body).map(|()| body)
    }

    #[test]
    fn every_embedded_script_resolves() {
        let scripts = LuaScripts::load(&[]).expect("they resolve");
        assert!(
            scripts.claim.body.starts_with("#!lua"),
            "the shebang stays the first line"
        );
        assert!(!scripts.settle.body.contains("@include"));
    }

    /// Redis 8.6 and newer check a permission only if the command has a valid number of arguments.
    #[test]
    fn permissions_are_asked_for_with_all_arguments_of_a_command() {
        let scripts = script_texts();
        let asks = scripts
            .values()
            .flat_map(|text| text.lines())
            .filter(|line| line.contains("acl_check_cmd"));
        let mut asked = 0;
        for line in asks {
            assert!(
                line.contains("'0'") || line.contains("unpack(arguments)"),
                "{line}"
            );
            asked += 1;
        }
        assert!(asked > 3);
    }

    #[test]
    fn an_include_is_put_in_once() {
        let includes = [("a", "--- @include b\nA"), ("b", "B")];
        assert_eq!(
            resolve("--- @include b\n--- @include a\nx", &includes).as_deref(),
            Ok("B\nA\nx\n")
        );
    }

    #[test]
    fn a_missing_and_a_circular_include_are_errors() {
        let includes = [("a", "--- @include b"), ("b", "--- @include a")];
        assert_eq!(
            resolve("--- @include c", &includes),
            Err(ScriptAssemblyError::Missing("c".to_owned()))
        );
        assert_eq!(
            resolve("--- @include a", &includes),
            Err(ScriptAssemblyError::Circular("a".to_owned()))
        );
    }

    #[test]
    fn an_edit_that_does_not_apply_is_an_error() {
        let edit = LuaScriptMutation {
            file: "settle".to_owned(),
            find: "no such text".to_owned(),
            replace: String::new(),
        };
        assert!(matches!(
            LuaScripts::load(&[edit]),
            Err(ScriptAssemblyError::EditDoesNotApply(_))
        ));
    }
}
