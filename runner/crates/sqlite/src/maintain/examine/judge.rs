//! Derives findings from the measurements of a file and its disk. No IO.

use hourhand_store::maintain::examination::Facts;
use hourhand_store::{Finding, Severity};

use crate::file::disk::{Trust, mebibytes};

/// A write-ahead log over this many bytes is a finding: the writer normally truncates it at a quarter of this size.
const LOG_BYTES_MAX: u64 = 128 << 20;
/// A disk is nearly full with less than a tenth free, unless that is more than this, in bytes.
const FREE_BYTES_PLENTY: u64 = 8 << 30;
/// The permission bits for users other than the file's owner and group.
const OTHER_USERS_BITS: u32 = 0o007;

/// What the file system reports about the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FileSeen {
    pub(super) place: String,
    pub(super) bytes: u64,
    pub(super) log_bytes: u64,
    /// The free space that new jobs need, in bytes.
    pub(super) needed_bytes: u64,
    pub(super) free_bytes: Option<u64>,
    pub(super) disk_bytes: Option<u64>,
    pub(super) file_system: Option<(String, Trust)>,
    /// The file's permissions.
    pub(super) mode: Option<u32>,
}

impl FileSeen {
    pub(super) fn tell(&self, facts: &mut Facts) {
        facts.add("file_bytes", self.bytes);
        facts.add("log_bytes", self.log_bytes);
        facts.add_known("disk_free_bytes", self.free_bytes);
        facts.add_known("disk_bytes", self.disk_bytes);
        facts.add_known(
            "file_system",
            self.file_system.as_ref().map(|(name, _)| name.as_str()),
        );
        facts.add_known("file_mode", self.mode.map(|mode| format!("{mode:04o}")));
    }
}

/// The findings about the file.
pub(super) fn set_up(file: &FileSeen) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut report = |check, severity, message: String, fix: &str| {
        findings.push(Finding::around(
            check,
            severity,
            file.place.as_str(),
            message,
            fix,
        ));
    };

    match &file.file_system {
        Some((name, Trust::Shared)) => report(
            "file-system",
            Severity::Error,
            format!(
                "it is on {name}, where SQLite's locks do not work: two programs can damage the file"
            ),
            "move it to a local disk, or share a Redis (`hourhand store copy`)",
        ),
        Some((name, Trust::Unknown)) => report(
            "file-system",
            Severity::Warning,
            format!("it is on {name}, where SQLite's locks may not work"),
            "make sure that it is not a network file system (`findmnt -T FILE`), or move it to a local disk",
        ),
        Some((name, Trust::Memory)) => report(
            "persistence",
            Severity::Warning,
            format!("it is on {name}, in memory: a restart of the machine loses all jobs"),
            "move it to a local disk",
        ),
        Some((_, Trust::Local)) | None => {}
    }

    if let (Some(free), Some(total)) = (file.free_bytes, file.disk_bytes) {
        if free < file.needed_bytes {
            report(
                "disk",
                Severity::Error,
                format!(
                    "its disk has {} MiB free, and the last {} are reserved for jobs that are stored already: new jobs are refused",
                    mebibytes(free),
                    mebibytes(file.needed_bytes)
                ),
                "free some space, or move the file to a larger disk",
            );
        } else if free < total / 10 && free < FREE_BYTES_PLENTY {
            report(
                "disk",
                Severity::Warning,
                format!(
                    "its disk is nearly full: {} MiB free of {}",
                    mebibytes(free),
                    mebibytes(total)
                ),
                "free some space, or move the file to a larger disk",
            );
        }
    }

    if file.log_bytes > LOG_BYTES_MAX {
        report(
            "log-size",
            Severity::Warning,
            format!(
                "its log has {} MiB: a program reads the file without pause",
                mebibytes(file.log_bytes)
            ),
            "find the program that keeps the file open (`fuser -v FILE`), and end it",
        );
    }

    if let Some(mode) = file.mode
        && mode & OTHER_USERS_BITS != 0
    {
        report(
            "file-mode",
            Severity::Warning,
            format!(
                "every user of this machine can open it (mode {mode:04o}) and read the payloads"
            ),
            "chmod o= FILE",
        );
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sound() -> FileSeen {
        FileSeen {
            place: "/var/lib/jobs.db".to_owned(),
            bytes: 1 << 20,
            log_bytes: 4 << 20,
            needed_bytes: 20 << 20,
            free_bytes: Some(50 << 30),
            disk_bytes: Some(100 << 30),
            file_system: Some(("ext".to_owned(), Trust::Local)),
            mode: Some(0o660),
        }
    }

    fn words(file: &FileSeen) -> Vec<(Severity, &'static str)> {
        set_up(file)
            .into_iter()
            .map(|finding| (finding.severity, finding.check))
            .collect()
    }

    #[test]
    fn each_fault_is_found_by_its_word() {
        let on = |name: &str, trust| Some((name.to_owned(), trust));
        let unknown = FileSeen {
            free_bytes: None,
            disk_bytes: None,
            file_system: None,
            mode: None,
            ..sound()
        };
        for (file, expected) in [
            (sound(), None),
            (unknown, None),
            (
                FileSeen {
                    free_bytes: Some(9 << 30),
                    disk_bytes: Some(4 << 40),
                    ..sound()
                },
                None,
            ),
            (
                FileSeen {
                    file_system: on("nfs", Trust::Shared),
                    ..sound()
                },
                Some((Severity::Error, "file-system")),
            ),
            (
                FileSeen {
                    file_system: on("fuse", Trust::Unknown),
                    ..sound()
                },
                Some((Severity::Warning, "file-system")),
            ),
            (
                FileSeen {
                    file_system: on("tmpfs", Trust::Memory),
                    ..sound()
                },
                Some((Severity::Warning, "persistence")),
            ),
            (
                FileSeen {
                    free_bytes: Some(19 << 20),
                    ..sound()
                },
                Some((Severity::Error, "disk")),
            ),
            (
                FileSeen {
                    free_bytes: Some(7 << 30),
                    ..sound()
                },
                Some((Severity::Warning, "disk")),
            ),
            (
                FileSeen {
                    log_bytes: 129 << 20,
                    ..sound()
                },
                Some((Severity::Warning, "log-size")),
            ),
            (
                FileSeen {
                    mode: Some(0o644),
                    ..sound()
                },
                Some((Severity::Warning, "file-mode")),
            ),
        ] {
            assert_eq!(
                words(&file),
                expected.into_iter().collect::<Vec<_>>(),
                "{file:?}"
            );
        }
    }
}
