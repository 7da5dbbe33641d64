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

use super::network::network_file_system;
use super::path_state::{FileFingerprint, PathAccessError, PathState};

const UNCHANGED_FOR: Duration = Duration::from_secs(5);
/// How long a command waits for a writer to close a file. While a program starts a child process, that child has the
/// program's open files too, also those that the program closes meanwhile.
const CLOSE_WAIT: Duration = Duration::from_secs(2);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Tracks which files of one directory are being written.
#[derive(Debug, Default)]
pub(crate) struct FileWriteTracker {
    events: Mutex<LastWriteEventsByFile>,
    files: Mutex<HashMap<PathBuf, FileWriteCompleteness>>,
}

#[derive(Debug, Clone, Copy)]
struct FileWriteCompleteness {
    fingerprint: FileFingerprint,
    /// Since when the file has this fingerprint. `None` once the file counts as complete.
    unfinished_since: Option<Monotonic>,
}

#[derive(Debug, Default)]
struct LastWriteEventsByFile {
    last: HashMap<OsString, LastFileEvent>,
    /// The number that pairs the two events of a move, if the moved file is open.
    open_file_move_cookie: Option<usize>,
}

/// The last event of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastFileEvent {
    Write,
    /// It was closed or moved into place in this state. Through a link, it can change without an event.
    Finished(FileFingerprint),
}

impl FileWriteTracker {
    /// Records an event of the directory; `None` if events were lost.
    pub(crate) fn record_event(&self, event: Option<&Event>) {
        let LastWriteEventsByFile {
            last,
            open_file_move_cookie,
        } = &mut *self.events.lock();
        let Some(event) = event.filter(|event| !event.need_rescan()) else {
            last.clear();
            return;
        };
        let Some(path) = event.paths.first() else {
            return;
        };

        let name = path.file_name().unwrap_or_default();
        let fingerprint = || match PathState::at(path) {
            PathState::File(fingerprint) => Some(fingerprint),
            _ => None,
        };
        let was_open = last.get(name) == Some(&LastFileEvent::Write);
        // Setting a file's times has the event of a write too, but no close.
        let is_write = |current: FileFingerprint| {
            let is_still_finished = match last.get(name) {
                Some(LastFileEvent::Finished(finished)) => finished.same_file_and_length(&current),
                Some(LastFileEvent::Write) | None => false,
            };
            current.mtime_to_ctime_ms() == Some(0) && !is_still_finished
        };

        let latest = match event.kind {
            EventKind::Modify(ModifyKind::Data(_))
                if !was_open && fingerprint().is_some_and(is_write) =>
            {
                Some(LastFileEvent::Write)
            }
            EventKind::Modify(ModifyKind::Name(RenameMode::From)) => {
                *open_file_move_cookie = if was_open { event.tracker() } else { None };
                None
            }
            EventKind::Modify(ModifyKind::Name(RenameMode::To))
                if open_file_move_cookie.is_some() && *open_file_move_cookie == event.tracker() =>
            {
                Some(LastFileEvent::Write)
            }
            EventKind::Modify(ModifyKind::Name(RenameMode::To))
            | EventKind::Access(AccessKind::Close(AccessMode::Write)) => {
                fingerprint().map(LastFileEvent::Finished)
            }
            EventKind::Create(_) | EventKind::Remove(_) => None,
            _ => return,
        };

        match latest {
            Some(latest) => last.insert(name.to_owned(), latest),
            None => last.remove(name),
        };
    }

    /// If the file is being written, sets `state` to unreadable. Blocking.
    pub(crate) fn mark_if_being_written(
        &self,
        path: &Path,
        state: &mut PathState,
        is_first_scan: bool,
    ) {
        let fingerprint = match *state {
            PathState::File(fingerprint) if is_text(path) => fingerprint,
            _ => {
                self.files.lock().remove(path);
                return;
            }
        };

        let unchanged_since = match self.files.lock().get(path) {
            Some(known) if known.fingerprint == fingerprint => match known.unfinished_since {
                Some(since) => since,
                None => return,
            },
            _ => clock::monotonic(),
        };

        let min_age_ms = UNCHANGED_FOR.as_millis() as u64;
        // The file's times may come from another machine's clock, so its age counts only at the
        // start.
        let is_old = fingerprint
            .mtime_to_ctime_ms()
            .is_some_and(|ms| ms >= min_age_ms)
            || (is_first_scan && fingerprint.age_ms(clock::wall_ms()) >= min_age_ms);
        let is_being_written = has_writer_by_lease(path)
            .or_else(|| self.has_writer_by_events(path, &fingerprint))
            .unwrap_or(!is_old && unchanged_since.elapsed() < UNCHANGED_FOR);

        let progress = FileWriteCompleteness {
            fingerprint,
            unfinished_since: is_being_written.then_some(unchanged_since),
        };
        self.files.lock().insert(path.to_owned(), progress);
        if is_being_written {
            *state = PathState::Unreadable(PathAccessError::BeingWritten);
        }
    }

    /// Whether the file is open for writing; `None` if its events don't show that.
    fn has_writer_by_events(&self, path: &Path, fingerprint: &FileFingerprint) -> Option<bool> {
        match self.events.lock().last.get(path.file_name()?)? {
            LastFileEvent::Write => Some(true),
            LastFileEvent::Finished(finished) if finished.same_file_and_length(fingerprint) => {
                Some(false)
            }
            LastFileEvent::Finished(_) => None,
        }
    }

    /// Whether a file is being written, so that another scan should follow soon. Forgets deleted files.
    pub(crate) fn has_unfinished_writes(&self) -> bool {
        let mut files = self.files.lock();
        files.retain(|path, file| file.unfinished_since.is_none() || path.exists());
        files.values().any(|file| file.unfinished_since.is_some())
    }
}

/// For a command that reads a file once: whether it is being written. Where that can't be seen, this waits until a text file
/// is old enough, and the caller must check that it is unchanged.
pub(crate) fn is_being_written_or_wait(path: &Path, fingerprint: &FileFingerprint) -> bool {
    let started = clock::monotonic();
    while let Some(has_writer) = has_writer_by_lease(path) {
        if !has_writer || started.elapsed() >= CLOSE_WAIT {
            return has_writer;
        }
        std::thread::sleep(CLOSE_POLL_INTERVAL);
    }

    if is_text(path) {
        let age = Duration::from_millis(fingerprint.age_ms(clock::wall_ms()));
        std::thread::sleep(UNCHANGED_FOR.saturating_sub(age));
    }
    false
}

/// Whether a process is known to have the file open for writing.
pub fn is_open_for_writing(path: &Path) -> bool {
    has_writer_by_lease(path) == Some(true)
}

/// Whether a process has the file open for writing; `None` if a file lease can't show that.
fn has_writer_by_lease(path: &Path) -> Option<bool> {
    // A network file system refuses leases for other reasons, and has writers on other machines.
    if network_file_system(path).is_some() {
        return None;
    }
    file::is_open_for_writing(path)
}

/// Only text files need tracking, because a truncated `.wasm` file fails to load.
fn is_text(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension == "sql" || extension == "toml")
}
