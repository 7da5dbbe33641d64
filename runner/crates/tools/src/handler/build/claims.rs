//! Compares the names and kinds of built handlers with those in the handlers directory.
//!
//! If two handlers have one kind, a runner chooses by their names, and perhaps the one with the old code and grants.

use std::fs;
use std::path::{Path, PathBuf};

use hourhand_core::names::Name;
use hourhand_handlers::{kinds_of_file, kinds_with_schedules, served_stem};
use hourhand_sandbox::HandlerFileFormat;

/// The name and the kinds that a handler takes in the handlers directory.
pub(super) struct Claim {
    /// Its module's path in that directory.
    pub(super) file: PathBuf,
    /// The user's file, for messages.
    pub(super) origin: PathBuf,
    pub(super) kinds: Vec<Name>,
    /// The kinds for which its module declares a schedule.
    pub(super) schedules: Vec<Name>,
    pub(super) is_pinned: bool,
}

/// The handlers in the directory. A candidate shares its kinds on purpose, and so is left out.
pub(super) fn read_claims(dir: &Path) -> Vec<Claim> {
    let mut claims = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let origin = entry.path();
        let stem = origin.file_stem().unwrap_or_default().to_string_lossy();
        let pin = origin.with_extension("pin");
        let wasm = origin.with_extension("wasm");

        // A pin serves from its own copy, even if its module is deleted.
        let (file, module) = if origin == pin && !wasm.exists() {
            (wasm, dir.join(format!(".{stem}.pinned.wasm")))
        } else if HandlerFileFormat::from_path(&origin).is_some() && served_stem(&stem) == stem {
            (origin.clone(), origin.clone())
        } else {
            continue;
        };

        if let Some(kinds) = kinds_of_file(&module) {
            claims.push(Claim {
                file,
                origin,
                kinds,
                schedules: kinds_with_schedules(&fs::read(&module).unwrap_or_default()),
                is_pinned: pin.exists(),
            });
        }
    }
    claims
}

/// The modules to remove, because the built handlers take over all their kinds. Any other overlap is an error.
pub(super) fn find_superseded(
    built: &[Claim],
    installed: &[Claim],
    may_take_over: bool,
) -> Result<Vec<PathBuf>, String> {
    for (index, claim) in built.iter().enumerate() {
        if let Some(overlap) = built[..index].iter().find_map(|other| claim.overlap(other)) {
            return Err(format!("{overlap}: change one of them"));
        }
    }

    let mut superseded = Vec::new();
    for old in installed {
        for new in built {
            check_pins(old, new)?;
        }
        if built.iter().any(|new| new.file == old.file) {
            continue;
        }
        let Some(overlap) = built.iter().find_map(|new| new.overlap(old)) else {
            continue;
        };

        if !old.is_superseded_by(built) {
            return Err(format!(
                "{overlap}: change one of them, or remove the second if it is outdated"
            ));
        }
        if !may_take_over {
            return Err(format!(
                "{overlap}: if the second is outdated, add --take-over to remove it"
            ));
        }
        superseded.push(old.file.clone());
    }
    Ok(superseded)
}

/// What the handlers directory loses when the built handlers replace their files, such as `kind mail`.
pub(super) fn find_dropped(built: &[Claim], installed: &[Claim]) -> Vec<String> {
    let has_own_file = |old: &&Claim| built.iter().any(|new| new.file == old.file);
    let is_taken_over = |old: &&Claim| old.is_superseded_by(built);
    let (replaced, staying): (Vec<_>, Vec<_>) = installed
        .iter()
        .partition(|old| has_own_file(old) || is_taken_over(old));
    let remaining = || built.iter().chain(staying.iter().copied());

    let mut dropped = Vec::new();
    for old in replaced {
        for kind in &old.kinds {
            if !remaining().any(|claim| claim.kinds.contains(kind)) {
                dropped.push(format!("kind {kind}"));
            }
            if old.has_schedule(kind) && !remaining().any(|claim| claim.has_schedule(kind)) {
                dropped.push(format!("schedule {kind}"));
            }
        }
    }
    dropped
}

/// A pin belongs to a name. A kind that leaves it would lose its rollback, and one that joins it would have no handler.
fn check_pins(old: &Claim, new: &Claim) -> Result<(), String> {
    if old.file != new.file
        && let Some(kind) = old.shared_kind(new)
        && let Some(pinned) = [old, new].into_iter().find(|claim| claim.is_pinned)
    {
        return Err(format!(
            "the kind {kind} can't move to {} while {} is pinned: first ship the fix under the old names, and unpin it",
            new.origin.display(),
            pinned.file.display()
        ));
    }
    Ok(())
}

impl Claim {
    fn overlap(&self, other: &Self) -> Option<String> {
        let shared = match self.shared_kind(other) {
            Some(kind) => format!("the kind {kind}"),
            None if self.file.file_stem() == other.file.file_stem() => "the same name".to_owned(),
            None => return None,
        };
        Some(format!(
            "{} and {} both have {shared}",
            self.origin.display(),
            other.origin.display()
        ))
    }

    fn has_schedule(&self, kind: &Name) -> bool {
        self.kinds.contains(kind) && self.schedules.contains(kind)
    }

    fn shared_kind(&self, other: &Self) -> Option<&Name> {
        self.kinds.iter().find(|kind| other.kinds.contains(kind))
    }

    /// A webhook or a SQL file never is, because the directory may have its only source.
    fn is_superseded_by(&self, built: &[Self]) -> bool {
        let is_wasm = HandlerFileFormat::from_path(&self.file) == Some(HandlerFileFormat::Wasm);
        let shares_manifest = built
            .iter()
            .any(|new| new.file.file_stem() == self.file.file_stem());
        let is_built = |kind| built.iter().any(|new| new.kinds.contains(kind));

        is_wasm && !shares_manifest && self.kinds.iter().all(is_built)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a file and its kinds of one letter. The file `pinned.wasm` has a pin, and the kind `s` a schedule.
    fn claims(text: &str) -> Vec<Claim> {
        let claim = |word: &str| {
            let (file, kinds) = word.split_once('=').expect("a pair");
            Claim {
                file: file.into(),
                origin: file.into(),
                kinds: kinds
                    .chars()
                    .map(|kind| Name::new(&kind.to_string()).expect("a name"))
                    .collect(),
                schedules: vec![Name::new("s").expect("a name")],
                is_pinned: file == "pinned.wasm",
            }
        };
        text.split(' ').map(claim).collect()
    }

    #[test]
    fn a_kind_is_dropped_unless_it_moves() {
        for (installed, built, expected) in [
            (
                "x.wasm=abs y.wasm=c",
                "x.wasm=a",
                "kind b, kind s, schedule s",
            ),
            ("x.wasm=abs", "x.wasm=a y.wasm=bs", ""),
            ("all.wasm=as", "x.wasm=a y.wasm=s", ""),
        ] {
            let dropped = find_dropped(&claims(built), &claims(installed));
            assert_eq!(dropped.join(", "), expected, "{installed} to {built}");
        }
    }

    #[test]
    fn only_an_unpinned_module_without_other_kinds_is_taken_over() {
        for (installed, built, expected) in [
            (
                "all.wasm=ab z.wasm=c",
                "x.wasm=a y.wasm=b",
                r#"Ok(["all.wasm"])"#,
            ),
            ("x.wasm=ab y.wasm=c", "x.wasm=a y.wasm=bc", "Ok([])"),
            ("pinned.wasm=a", "pinned.wasm=ab", "Ok([])"),
            ("all.wasm=ab", "x.wasm=a", "remove the second"),
            ("app.toml=a", "x.wasm=a", "remove the second"),
            ("x.wasm=a", "x.sql=a", "remove the second"),
            ("pinned.wasm=a", "x.wasm=a", "a can't move"),
            (
                "x.wasm=ab pinned.wasm=c",
                "x.wasm=a pinned.wasm=bc",
                "b can't move",
            ),
        ] {
            let found = format!(
                "{:?}",
                find_superseded(&claims(built), &claims(installed), true)
            );
            assert!(found.contains(expected), "{installed} to {built}: {found}");
        }
    }
}
