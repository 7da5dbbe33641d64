//! Finds out whether a text file is still being written. A part of a `.sql` or TOML file can be valid, and mean something else.
//!
//! | what shows the writers | when the file counts as whole |
//! |---|---|
//! | a lease, if the runner owns the file | when no process has it open for writing |
//! | else the directory's events | when it was closed, or moved into place |
//! | nothing, as on a network file system | when it has been unchanged for [`UNCHANGED_FOR`] |

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_core::clock::{self, Monotonic};
use hourhand_util::file;
use notify::event::{AccessKind, AccessMode, ModifyKind, RenameMode};
use notify::{Event, EventKind};
use parking_lot::Mutex;

use super::scan::{FileId, PathState};
use super::watch::network_file_system;

/// The reason in the [`PathState::Unreadable`] of such a file.
pub(crate) const BEING_WRITTEN: &str = "it is still being written";
const UNCHANGED_FOR: Duration = Duration::from_secs(5);

/// The writers of the files in one directory.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    events: Mutex<Events>,
    /// The state of each file, and since when it has that, until it counts as whole.
    seen: Mutex<HashMap<PathBuf, (FileId, Option<Monotonic>)>>,
}

#[derive(Debug, Default)]
struct Events {
    last: HashMap<OsString, Last>,
    /// The number that pairs the two events of a move, if the moved file is open.
    moving: Option<usize>,
}

/// The last event of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Last {
    Write,
    /// It was closed or moved into place in this state. Through a link, it can change without an event.
    End(FileId),
}

impl Writers {
    /// Takes an event of the directory; `None` if events were lost.
    pub(crate) fn note(&self, event: Option<&Event>) {
        let Events { last, moving } = &mut *self.events.lock();
        let Some(event) = event.filter(|event| !event.need_rescan()) else {
            return last.clear();
        };
        let Some(path) = event.paths.first() else {
            return;
        };
        let name = path.file_name().unwrap_or_default();
        let id = || {
            if let PathState::File(id) = PathState::at(path) {
                Some(id)
            } else {
                None
            }
        };
        let was_open = last.get(name) == Some(&Last::Write);
        // Setting a file's times has the event of a write too, but no close.
        let is_write = |id: FileId| {
            id.untouched_ms() == Some(0)
                && !matches!(last.get(name), Some(Last::End(then)) if then.same_length(&id))
        };
        let now = match event.kind {
            EventKind::Modify(ModifyKind::Data(_)) if !was_open && id().is_some_and(is_write) => {
                Some(Last::Write)
            }
            EventKind::Modify(ModifyKind::Name(RenameMode::From)) => {
                *moving = event.tracker().filter(|_| was_open);
                None
            }
            EventKind::Modify(ModifyKind::Name(RenameMode::To))
                if moving.is_some() && *moving == event.tracker() =>
            {
                Some(Last::Write)
            }
            EventKind::Modify(ModifyKind::Name(RenameMode::To))
            | EventKind::Access(AccessKind::Close(AccessMode::Write)) => id().map(Last::End),
            EventKind::Create(_) | EventKind::Remove(_) => None,
            _ => return,
        };
        match now {
            Some(now) => last.insert(name.to_owned(), now),
            None => last.remove(name),
        };
    }

    /// Makes the state of a file that is being written [`BEING_WRITTEN`]. Blocking.
    pub(crate) fn check(&self, path: &Path, state: &mut PathState, at_start: bool) {
        let (PathState::File(id), true) = (&*state, is_text(path)) else {
            self.seen.lock().remove(path);
            return;
        };
        let since = match self.seen.lock().get(path).filter(|(known, _)| known == id) {
            Some((_, None)) => return,
            Some((_, Some(since))) => *since,
            None => clock::monotonic(),
        };
        let by_events = || match self.events.lock().last.get(path.file_name()?)? {
            Last::Write => Some(true),
            Last::End(then) => then.same_length(id).then_some(false),
        };
        let most_ms = UNCHANGED_FOR.as_millis() as u64;
        // Its times may come from another machine's clock, so its age counts only at the start.
        let is_old = id.untouched_ms() >= Some(most_ms)
            || at_start && id.age_ms(clock::wall_ms()) >= most_ms;
        let is_written = by_lease(path)
            .or_else(by_events)
            .unwrap_or(!is_old && since.elapsed() < UNCHANGED_FOR);
        self.seen
            .lock()
            .insert(path.to_owned(), (*id, is_written.then_some(since)));
        if is_written {
            *state = PathState::Unreadable(BEING_WRITTEN.to_owned());
        }
    }

    /// Whether a file is being written, so that another scan should follow soon. Forgets deleted files.
    pub(crate) fn are_at_work(&self) -> bool {
        let mut seen = self.seen.lock();
        seen.retain(|path, (_, since)| since.is_none() || path.exists());
        seen.values().any(|(_, since)| since.is_some())
    }
}

/// For a command that reads a file once: whether it is being written. Where that can't be seen, this waits until a text file
/// is old enough, and the caller must check that it is unchanged.
pub(crate) fn is_written_after_a_wait(path: &Path, id: &FileId) -> bool {
    by_lease(path).unwrap_or_else(|| {
        let age = Duration::from_millis(id.age_ms(clock::wall_ms()));
        std::thread::sleep(if is_text(path) {
            UNCHANGED_FOR.saturating_sub(age)
        } else {
            Duration::ZERO
        });
        false
    })
}

/// Whether a process is known to have the file open for writing.
pub fn is_open_for_writing(path: &Path) -> bool {
    by_lease(path) == Some(true)
}

/// A network file system refuses leases for other reasons, and has writers on other machines.
fn by_lease(path: &Path) -> Option<bool> {
    network_file_system(path)
        .is_none()
        .then(|| file::is_open_for_writing(path))?
}

/// A cut module doesn't load.
fn is_text(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension == "sql" || extension == "toml")
}
