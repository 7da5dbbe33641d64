//! The file in which the handlers of `kinds_v1` and `kinds_v2` record their runs, without the store.

use std::fs;
use std::path::PathBuf;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::waiting::eventually;

pub(super) struct Ledger {
    dir: PathBuf,
}

#[derive(Debug)]
pub(super) struct LedgerLine {
    pub(super) id: String,
    /// The kind that the handler saw.
    pub(super) kind: String,
    pub(super) note: String,
    pub(super) start_us: u64,
    pub(super) end_us: u64,
}

impl Ledger {
    /// Creates the file, and the settings that allow it. `settings` are further tables.
    pub(super) fn new(here: &Hourhand, settings: &str) -> Self {
        let dir = here.dir.path().canonicalize().unwrap().join("ledger");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("lines"), "").unwrap();
        here.settings(&format!("[ceiling]\ndirs = [{dir:?}]\n{settings}"));
        Self { dir }
    }

    /// A manifest that begins with `head`. Its grant for follow-up jobs has only the new name of `mail`.
    pub(super) fn manifest(&self, head: &str) -> String {
        format!(
            "{head}\n[allow]\nstate = true\nenqueue = ['send_mail']\n\
             dirs = [{{ host = {:?}, guest = '/ledger', writable = true }}]\n",
            self.dir
        )
    }

    /// The runs whose ids begin with `prefix`, in the order of their ends.
    pub(super) fn lines(&self, prefix: &str) -> Vec<LedgerLine> {
        let text = fs::read_to_string(self.dir.join("lines")).unwrap();

        let mut lines = Vec::new();
        for line in text.lines().filter(|line| line.starts_with(prefix)) {
            let [id, kind, note, start, end] = Vec::from_iter(line.split(' '))[..] else {
                panic!("{line}");
            };
            lines.push(LedgerLine {
                id: id.to_owned(),
                kind: kind.to_owned(),
                note: note.to_owned(),
                start_us: start.parse().unwrap(),
                end_us: end.parse().unwrap(),
            });
        }
        lines
    }

    /// Waits for at least `count` such runs.
    pub(super) fn wait_for(&self, prefix: &str, count: usize) -> Vec<LedgerLine> {
        eventually(&format!("{count} runs of {prefix}"), || {
            let lines = self.lines(prefix);
            (lines.len() >= count).then_some(lines)
        })
    }
}

/// Waits until a runner has recorded that `kind` is renamed.
pub(super) fn wait_for_alias(here: &Hourhand, kind: &str) {
    eventually(&format!("the alias of {kind}"), || {
        let (_, error) = here.code_and_output(&["job", "show", "none", "--queue", kind]);
        assert!(error.contains("there is no job none in queue"), "{error}");
        (!error.contains(kind)).then_some(())
    });
}
