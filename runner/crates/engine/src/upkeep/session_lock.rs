//! A lock file for each session, by which a restarted runner detects that its predecessor on the same host is gone.
//!
//! The kernel frees the lock when the process ends, however it ends. A file that can be locked belongs to a dead session, whose
//! jobs may be reclaimed at once. Names and process ids are not used: a runner in another container may have the same ones.
//!
//! A lock proves this only under the same kernel. In a directory shared between machines (NFS, a cluster's volume), locks may
//! be local to each machine, or be dropped by a server that lost contact. So each file holds its machine's boot id, which all
//! containers there share, and a lock counts only within one boot. Sessions of other boots are reclaimed when their lease
//! expires.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hourhand_core::clock::{self, HostClock, SystemClock};
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_store::SessionId;
use hourhand_util::loop_monitor::LoopProgressReporter;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Files of other boots are removed at this age, in milliseconds. The leases of their sessions have long expired by then.
const OTHER_BOOT_KEPT_MS: u128 = 24 * 3_600 * 1_000;
const BOOT_ID_BYTES_MAX: u64 = 1_024;

/// The locked file of a session. Dropping it removes the file and frees the lock.
struct LockedSessionFile {
    path: PathBuf,
    _locked: File,
}

/// The lock of a runner's session, in a directory named after the store's current identity.
pub(crate) struct SessionFileLock {
    state_dir: PathBuf,
    session: SessionId,
    file: Mutex<Option<LockedSessionFile>>,
}

/// Files of sessions that are gone, each locked here so that no second runner recovers it too.
pub(crate) struct DeadLocalSessions {
    found: Vec<DeadSessionFile>,
}

struct DeadSessionFile {
    session: SessionId,
    path: PathBuf,
    _locked: File,
}

impl LockedSessionFile {
    /// Makes and locks the file of `session`, in the directory of this store.
    ///
    /// # Errors
    /// When the directory cannot be made or written.
    fn create(state_dir: &Path, store_identity: &str, session: &SessionId) -> io::Result<Self> {
        let dir = sessions_dir(state_dir, store_identity);
        create_private_dir(&dir)?;

        // Lock before the rename, so that no other runner ever finds the file unlocked.
        let temp_path = dir.join(format!("{session}.new"));
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .open(&temp_path)?;
        file.lock()?;
        file.write_all(SystemClock.boot_id().as_bytes())?;

        let path = dir.join(format!("{session}.session"));
        fs::rename(&temp_path, &path)?;
        Ok(Self {
            path,
            _locked: file,
        })
    }
}

impl SessionFileLock {
    /// Creates no file yet: [`Self::acquire`] does.
    pub(crate) fn new(state_dir: &Path, session: &SessionId) -> Self {
        Self {
            state_dir: state_dir.to_owned(),
            session: session.clone(),
            file: Mutex::new(None),
        }
    }

    /// Creates the lock file for this store identity, and removes the previous one. If that fails (on a read-only system, say),
    /// logs a warning. Recovery after a crash then waits for the lease.
    pub(crate) fn acquire(&self, store_identity: &str) {
        let mut current = self.file.lock();
        let dir = sessions_dir(&self.state_dir, store_identity);
        let current_dir = current.as_ref().and_then(|file| file.path.parent());
        if current_dir == Some(&*dir) {
            return;
        }

        let created = LockedSessionFile::create(&self.state_dir, store_identity, &self.session);
        if let Err(error) = &created {
            tracing::warn!(
                %error, dir = %self.state_dir.display(),
                "cannot lock a session file: after a crash, jobs wait for the lease; choose another --state-dir"
            );
        }
        RunnerProblemKind::StateDir.set("the session file", created.as_ref().err());
        *current = created.ok();
    }

    /// Moves the lock file whenever the store's identity changes, as it does when the store has lost it.
    pub(crate) async fn follow_store_identity(
        self: Arc<Self>,
        mut identities: watch::Receiver<String>,
        monitored: LoopProgressReporter,
    ) {
        loop {
            let idle = monitored.idle();
            if identities.changed().await.is_err() {
                // The sender outlives the loops: this does not happen.
                std::future::pending::<()>().await;
            }
            drop(idle);

            let identity = identities.borrow_and_update().clone();
            self.acquire(&identity);
        }
    }

    /// Removes the file. For a session that ends with no jobs in flight.
    pub(crate) fn remove(&self) {
        self.file.lock().take();
    }

    /// Leaves the file to the next start on this host: this session ends with jobs in flight.
    pub(crate) fn leave_for_recovery(&self) {
        // The kernel frees the lock when the process exits.
        std::mem::forget(self.file.lock().take());
    }
}

impl Drop for LockedSessionFile {
    fn drop(&mut self) {
        // Remove the file while it is still locked, so that no other runner mistakes it for a dead session's.
        let _ = fs::remove_file(&self.path);
    }
}

impl DeadLocalSessions {
    /// Finds and locks the files of this store's sessions whose processes are gone.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub(crate) fn find(state_dir: &Path, store_identity: &str) -> io::Result<Self> {
        Self::find_in_boot(state_dir, store_identity, SystemClock.boot_id())
    }

    fn find_in_boot(state_dir: &Path, store_identity: &str, boot: &str) -> io::Result<Self> {
        let mut found = Vec::new();
        let entries = match fs::read_dir(sessions_dir(state_dir, store_identity)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self { found }),
            Err(error) => return Err(error),
        };

        for entry in entries {
            let path = entry?.path();
            let Some(session) = session_id_from_path(&path) else {
                continue;
            };
            let Ok(mut file) = OpenOptions::new().read(true).write(true).open(&path) else {
                continue;
            };

            match file.try_lock() {
                Ok(()) if has_boot_id(&mut file, boot)? => found.push(DeadSessionFile {
                    session,
                    path,
                    _locked: file,
                }),
                Ok(()) if is_old(&file)? => fs::remove_file(&path)?,
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        Ok(Self { found })
    }

    /// The ids of the dead sessions.
    pub(crate) fn sessions(&self) -> Vec<SessionId> {
        self.found.iter().map(|file| file.session.clone()).collect()
    }

    /// Removes the files. Call it once the sessions' jobs are reclaimed.
    pub(crate) fn remove_files(self) {
        for file in self.found {
            let _ = fs::remove_file(&file.path);
        }
    }
}

/// Whether the session of a file began in this boot of this machine.
fn has_boot_id(file: &mut File, boot: &str) -> io::Result<bool> {
    let mut written = String::new();
    // A file that is not UTF-8 has no boot id.
    match file.take(BOOT_ID_BYTES_MAX).read_to_string(&mut written) {
        Ok(_) => Ok(written == boot && !boot.is_empty() && boot != clock::BOOT_UNKNOWN),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(false),
        Err(error) => Err(error),
    }
}

fn is_old(file: &File) -> io::Result<bool> {
    let modified = file.metadata()?.modified()?;
    let modified_ms = modified
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| since.as_millis());
    Ok(u128::from(clock::wall_ms()).saturating_sub(modified_ms) > OTHER_BOOT_KEPT_MS)
}

fn sessions_dir(state_dir: &Path, store_identity: &str) -> PathBuf {
    state_dir.join("sessions").join(store_identity)
}

fn session_id_from_path(path: &Path) -> Option<SessionId> {
    let name = path.file_name()?.to_str()?.strip_suffix(".session")?;
    let is_valid = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_valid.then(|| SessionId(name.into()))
}

fn create_private_dir(dir: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> SessionId {
        SessionId(name.into())
    }

    #[test]
    fn a_live_session_is_not_gone_and_a_dead_one_is() {
        let dir = tempfile::tempdir().unwrap();
        let live = LockedSessionFile::create(dir.path(), "store1", &id("live")).unwrap();
        let crashed = LockedSessionFile::create(dir.path(), "store1", &id("crashed")).unwrap();
        // A crash frees the lock and leaves the file.
        let path = crashed.path.clone();
        let left = fs::read(&path).unwrap();
        drop(crashed);
        fs::write(&path, left).unwrap();

        let gone = DeadLocalSessions::find(dir.path(), "store1").unwrap();
        assert_eq!(gone.sessions(), [id("crashed")]);
        let second = DeadLocalSessions::find(dir.path(), "store1").unwrap();
        assert_eq!(second.sessions(), [], "another runner is recovering it");
        gone.remove_files();
        assert!(!path.exists());
        drop(live);
        assert_eq!(
            DeadLocalSessions::find(dir.path(), "store1")
                .unwrap()
                .sessions(),
            []
        );
    }

    #[test]
    fn the_lock_of_another_machine_proves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let file = LockedSessionFile::create(dir.path(), "store1", &id("theirs")).unwrap();
        let path = file.path.clone();
        // This is how a live session's file looks where machines don't share locks.
        fs::write(&path, "another boot").unwrap();
        let bytes = fs::read(&path).unwrap();
        drop(file);
        fs::write(&path, bytes).unwrap();
        assert_eq!(
            DeadLocalSessions::find(dir.path(), "store1")
                .unwrap()
                .sessions(),
            []
        );
        assert!(path.exists(), "it may be in use");

        let gone = DeadLocalSessions::find_in_boot(dir.path(), "store1", "another boot").unwrap();
        assert_eq!(gone.sessions(), [id("theirs")]);
        drop(gone);

        for unknown in ["", clock::BOOT_UNKNOWN] {
            fs::write(&path, unknown).unwrap();
            assert_eq!(
                DeadLocalSessions::find_in_boot(dir.path(), "store1", unknown)
                    .unwrap()
                    .sessions(),
                [],
                "{unknown:?}"
            );
        }

        let long_ago = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000);
        File::open(&path).unwrap().set_modified(long_ago).unwrap();
        assert_eq!(
            DeadLocalSessions::find(dir.path(), "store1")
                .unwrap()
                .sessions(),
            []
        );
        assert!(!path.exists(), "the lease has dealt with it");
    }

    #[test]
    fn a_file_follows_the_name_of_its_store() {
        let dir = tempfile::tempdir().unwrap();
        let lock = SessionFileLock::new(dir.path(), &id("mine"));
        let has_file = |store: &str| {
            sessions_dir(dir.path(), store)
                .join("mine.session")
                .exists()
        };
        for again in ["a file", "the same file"] {
            lock.acquire("store1");
            assert!(has_file("store1"), "{again}");
        }
        lock.acquire("store2");
        assert!(!has_file("store1") && has_file("store2"));
        lock.leave_for_recovery();
        assert!(has_file("store2"), "left to the next start");
        lock.acquire("store3");
        lock.remove();
        assert!(!has_file("store3"));
    }

    #[test]
    fn another_store_and_foreign_files_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            DeadLocalSessions::find(dir.path(), "none")
                .unwrap()
                .sessions(),
            []
        );
        let folder = sessions_dir(dir.path(), "store1");
        fs::create_dir_all(&folder).unwrap();
        for name in ["notes.txt", ".session", "a b.session", "..session"] {
            fs::write(folder.join(name), "").unwrap();
        }
        assert_eq!(
            DeadLocalSessions::find(dir.path(), "store1")
                .unwrap()
                .sessions(),
            []
        );
        assert_eq!(
            DeadLocalSessions::find(dir.path(), "store2")
                .unwrap()
                .sessions(),
            []
        );
    }
}
