//! The directory of a database server, and the processes that run in it.
//!
//! PostgreSQL and PgBouncer refuse to run as root. So root runs all servers as `nobody`, who may be unable to enter the clone.

use std::fs::{self, File, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{Seek, Write};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{env, thread};

use tempfile::TempDir;

use super::poll;
use crate::paths;

const NOBODY: u32 = 65_534;

/// The user and the group of the servers, unless they are ours.
fn owner() -> Option<u32> {
    // SAFETY: geteuid() has no effects.
    #[allow(unsafe_code, reason = "the standard library doesn't tell the user")]
    (unsafe { libc::geteuid() } == 0).then_some(NOBODY)
}

/// Finds a program in `PATH`, or else where Debian keeps it.
pub(super) fn program(name: &str) -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten();
    let newest = versions
        .map(|entry| entry.path().join("bin"))
        .filter(|bin| bin.join("postgres").is_file())
        .max();

    let path = env::var_os("PATH").unwrap_or_default();
    let dirs = env::split_paths(&path)
        .chain(newest)
        .chain(["/usr/sbin".into()]);
    let found = dirs.map(|dir| dir.join(name)).find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("{name} is not installed: run `make setup`"))
}

/// Runs a program that must succeed on this input. Returns its stdout, without the last line break.
#[track_caller]
pub(super) fn output_of(mut command: Command, input: &str) -> String {
    match try_output_of(&mut command, input) {
        Ok(printed) => printed,
        Err(printed) => panic!("{:?}: {input:.2000}\n{printed}", command.get_program()),
    }
}

/// Like [`output_of`], for a program that may fail. The error has its stdout and stderr.
pub(super) fn try_output_of(command: &mut Command, input: &str) -> Result<String, String> {
    let mut file = tempfile::tempfile().expect("a file for the input");
    writeln!(file, "{input}").expect("write the input");
    file.rewind().expect("rewind the input");

    let output = command
        .stdin(file)
        .output()
        .expect("the program is installed");
    let printed = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);

    if !output.status.success() {
        return Err(format!("{printed}{errors}"));
    }
    Ok(printed.strip_suffix('\n').unwrap_or(&printed).to_owned())
}

/// A private directory that belongs to the user of the servers.
pub(super) struct ServerDirectory(TempDir);

impl ServerDirectory {
    pub(super) fn new() -> Self {
        // Not in TMPDIR: that may be closed to `nobody`, or too long for the path of a socket.
        let dir = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in("/tmp");
        let dir = dir.expect("a directory for the database");
        chown(dir.path(), owner(), owner()).expect("hand the directory over");
        Self(dir)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes a file that only the server can read.
    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        fs::write(&path, content).expect("write a file");
        set_mode_and_owner(&path, 0o600, owner());
        path
    }

    /// A program that runs here, as the user of the servers.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.0.path())
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        if let Some(owner) = owner() {
            command.uid(owner).gid(owner);
        }
        command
    }

    /// Provides the `data` directory. The first test with this server build and recipe creates it, and later tests copy it.
    pub(super) fn provide_data(&self, server: &Path, recipe: &str, create: impl FnOnce()) {
        let modified = fs::metadata(server).and_then(|file| file.modified()).ok();
        let mut hasher = DefaultHasher::new();
        (server, modified, recipe).hash(&mut hasher);

        let templates = paths::scratch().join("databases");
        fs::create_dir_all(&templates).expect("a directory for templates");
        let template = templates.join(format!("{:016x}", hasher.finish()));
        let lock = File::create(template.with_extension("lock")).expect("a lock file");
        lock.lock().expect("the lock");

        if template.exists() {
            drop(lock);
            return copy(&template, &self.path("data"), owner());
        }

        create();
        let staged = template.with_extension("staged");
        let _ = fs::remove_dir_all(&staged);
        copy(&self.path("data"), &staged, None);
        fs::rename(staged, template).expect("keep the template");
    }

    /// Starts a server, and waits until its log contains `ready_message`. Returns the log as the error if it doesn't start.
    pub(super) fn serve(
        &self,
        mut command: Command,
        ready_message: &str,
        stop_signal: i32,
    ) -> Result<ServerProcess, String> {
        let name = Path::new(command.get_program())
            .file_name()
            .expect("a program");
        let log = self.0.path().join(name).with_extension("log");
        let _ = fs::remove_file(&log);
        let file = File::create(&log).expect("a log file");
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a second handle"))
            .stderr(file);

        // SAFETY: prctl() is a plain system call, which is allowed between fork and exec.
        #[allow(
            unsafe_code,
            reason = "the standard library doesn't tie a child to its parent"
        )]
        unsafe {
            command.pre_exec(move || {
                libc::prctl(libc::PR_SET_PDEATHSIG, stop_signal as libc::c_ulong);
                Ok(())
            });
        }

        // The kernel sends that signal when the parent *thread* ends. So each server has a thread of its own.
        let (spawned, child) = mpsc::channel();
        let (parent, dropped) = mpsc::channel::<()>();
        thread::spawn(move || {
            let _ = spawned.send(command.spawn());
            let _ = dropped.recv();
        });
        let child = child
            .recv()
            .expect("the thread answers")
            .expect("start the server");
        let mut process = ServerProcess {
            child,
            parent: Some(parent),
            log,
        };

        let is_ready = poll(Duration::from_secs(120), || {
            match process.child.try_wait() {
                Ok(None) => process.log().contains(ready_message).then_some(true),
                _ => Some(false),
            }
        });
        if is_ready == Some(true) {
            Ok(process)
        } else {
            Err(process.log())
        }
    }
}

fn set_mode_and_owner(path: &Path, mode: u32, owner: Option<u32>) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("make a file private");
    chown(path, owner, owner).expect("hand a file over");
}

fn copy(from: &Path, to: &Path, owner: Option<u32>) {
    if from.is_dir() {
        fs::create_dir(to).expect("a directory");
        for entry in fs::read_dir(from).expect("a directory") {
            let name = entry.expect("a directory's entry").file_name();
            copy(&from.join(&name), &to.join(&name), owner);
        }
        set_mode_and_owner(to, 0o700, owner);
    } else {
        fs::copy(from, to).expect("copy a file");
        set_mode_and_owner(to, 0o600, owner);
    }
}

/// A running server. It ends when this is dropped, or when the test is killed.
pub(super) struct ServerProcess {
    child: Child,
    /// Dropping this ends the parent thread, so the kernel sends the stop signal.
    parent: Option<mpsc::Sender<()>>,
    log: PathBuf,
}

impl ServerProcess {
    pub(super) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.parent = None;
        let _ = self.child.wait();
    }
}
