//! Facts about this machine that settings default to: its memory, its name, the user's directories.

use std::path::PathBuf;

use rustix::process::{Resource, getrlimit, setrlimit};

const HOST_NAME_CHARS_MAX: usize = 64;

/// Facts about the machine and the user, read once at start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineInfo {
    /// Name of the machine.
    pub host: String,
    /// Id of this process.
    pub pid: u32,
    /// Name of the user.
    pub user: String,
    /// Memory of the machine, or the limit of the cgroup if that is lower, in bytes.
    pub memory_bytes: u64,
    /// Cores of the machine, or the limit of the cgroup if that is lower.
    pub cores: usize,
    /// Default directory of compiled handlers.
    pub cache_dir: PathBuf,
    /// Default directory of runner locks.
    pub state_dir: PathBuf,
}

impl MachineInfo {
    /// Reads them from the operating system.
    pub fn read() -> Self {
        let variable = |key: &str| std::env::var(key).ok().filter(|value| !value.is_empty());
        let uid = hourhand_util::private_dir::current_uid();

        Self {
            host: read_host_name(),
            pid: std::process::id(),
            user: variable("USER")
                .or_else(|| variable("LOGNAME"))
                .unwrap_or_else(|| format!("uid{uid}")),
            memory_bytes: hourhand_util::memory::total_bytes(),
            cores: std::thread::available_parallelism().map_or(2, usize::from),
            cache_dir: user_dir(variable("XDG_CACHE_HOME"), variable("HOME"), ".cache", uid),
            state_dir: user_dir(
                variable("XDG_STATE_HOME"),
                variable("HOME"),
                ".local/state",
                uid,
            ),
        }
    }

    /// The default name of a runner.
    pub fn runner_name(&self) -> String {
        format!("{}:{}", self.host, self.pid)
    }

    /// Who runs this command, in events: `user@host`.
    pub fn user_at_host(&self) -> String {
        format!("{}@{}", self.user, self.host).replace(char::is_control, "")
    }

    /// The source of jobs that this command enqueues: at most 256 bytes without control characters.
    pub fn job_source(&self) -> String {
        hourhand_core::outcome::capped(format!("cli:{}", self.user_at_host()), 256)
    }
}

/// Raises the soft limit of open files to the hard limit. Each running job, connection and compiling process needs
/// some.
///
/// # Errors
/// When the system refuses.
pub fn raise_open_file_limit() -> std::io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    Ok(setrlimit(Resource::Nofile, limit)?)
}

fn read_host_name() -> String {
    let name: String = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .chars()
        .filter(|c| !c.is_control())
        .take(HOST_NAME_CHARS_MAX)
        .collect();

    if name.is_empty() {
        "localhost".to_owned()
    } else {
        name
    }
}

/// The user's directory by the XDG rules, which ignore relative paths. Without a home, as for a service user, it is a
/// directory in the temporary one. Its creator makes it private.
fn user_dir(xdg: Option<String>, home: Option<String>, below_home: &str, uid: u32) -> PathBuf {
    if let Some(dir) = xdg.map(PathBuf::from).filter(|path| path.is_absolute()) {
        return dir.join("hourhand");
    }
    match home.map(PathBuf::from).filter(|path| path.is_absolute()) {
        Some(home) => home.join(below_home).join("hourhand"),
        None => std::env::temp_dir().join(format!("hourhand-{uid}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_of_open_files_is_raised_to_the_hard_limit() {
        raise_open_file_limit().expect("a soft limit may be raised to the hard one");
        let limits = std::fs::read_to_string("/proc/self/limits").expect("limits");
        let line = limits
            .lines()
            .find_map(|line| line.strip_prefix("Max open files"))
            .expect("a line");
        let mut words = line.split_whitespace();
        let soft = words.next();
        let hard = words.next();
        assert!(soft.is_some() && soft == hard, "{line}");
    }

    #[test]
    fn directories_follow_the_xdg_rules() {
        let dir = |xdg: Option<&str>, home: Option<&str>| {
            user_dir(xdg.map(str::to_owned), home.map(str::to_owned), ".cache", 7)
        };
        assert_eq!(dir(Some("/c"), Some("/h")), PathBuf::from("/c/hourhand"));
        assert_eq!(
            dir(Some("relative"), Some("/h")),
            PathBuf::from("/h/.cache/hourhand")
        );
        assert_eq!(dir(None, None), std::env::temp_dir().join("hourhand-7"));
    }

    #[test]
    fn the_source_fits_into_a_job() {
        let mut machine = MachineInfo::read();
        machine.user = "u\u{7}".repeat(300);
        let mut job =
            hourhand_core::job::NewJob::new(hourhand_core::names::Name::new("k").expect("a name"));
        job.source = machine.job_source();
        assert_eq!(job.validate(), Ok(()));
    }
}
