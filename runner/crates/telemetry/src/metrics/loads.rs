//! Which modules were loaded, and which failed to load, by the states of the handlers directory.

use std::collections::BTreeSet;
use std::path::PathBuf;

use hourhand_handlers::{HandlerStatus, Status};

/// The versions that serve and the problems that are known: whether it serves, its file, and since when.
#[derive(Default)]
pub struct Loads(BTreeSet<(bool, PathBuf, u64)>);

impl Loads {
    /// How many versions have begun to serve since the last call, and how many problems are new.
    pub fn count(&mut self, files: &[HandlerStatus]) -> (u64, u64) {
        let current = files.iter().filter(|file| file.status != Status::Draining);
        let current: BTreeSet<_> = current
            .map(|file| {
                (
                    file.status == Status::Active,
                    file.file.clone(),
                    file.since_ms,
                )
            })
            .collect();
        let new = |serves: bool| {
            let of_state = current.iter().filter(|(active, ..)| *active == serves);
            of_state
                .filter(|version| !self.0.contains(*version))
                .count() as u64
        };
        let counted = (new(true), new(false));
        self.0 = current;
        counted
    }
}
