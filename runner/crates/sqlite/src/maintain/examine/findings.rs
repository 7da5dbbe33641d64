//! Derives findings from the measurements of a file and its disk. No IO.

use hourhand_store::maintain::examination::DiagnosticValues;
use hourhand_store::{DoctorFinding, FindingSeverity};

use crate::file::disk::{FileSystemKind, mebibytes};

/// A write-ahead log over this many bytes is a finding: the writer normally truncates it at a quarter of this size.
const WAL_BYTES_MAX: u64 = 128 << 20;
/// A disk is nearly full with less than a tenth free, unless that is more than this, in bytes.
const FREE_BYTES_PLENTY: u64 = 8 << 30;
/// The permission bits for users other than the file's owner and group.
const OTHER_USERS_BITS: u32 = 0o007;

/// What the file system reports about the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FileAndDiskStats {
    pub(super) path: String,
    pub(super) bytes: u64,
    pub(super) wal_bytes: u64,
    /// The free space that new jobs need, in bytes.
    pub(super) needed_bytes: u64,
    pub(super) free_bytes: Option<u64>,
    pub(super) disk_bytes: Option<u64>,
    pub(super) file_system: Option<(String, FileSystemKind)>,
    /// The file's permissions.
    pub(super) mode: Option<u32>,
}

impl FileAndDiskStats {
    pub(super) fn add_diagnostics(&self, values: &mut DiagnosticValues) {
        values.add("file_bytes", self.bytes);
        values.add("log_bytes", self.wal_bytes);
        values.add_known("disk_free_bytes", self.free_bytes);
        values.add_known("disk_bytes", self.disk_bytes);
        values.add_known(
            "file_system",
            self.file_system.as_ref().map(|(name, _)| name.as_str()),
        );
        values.add_known("file_mode", self.mode.map(|mode| format!("{mode:04o}")));
    }
}

/// The findings about the file.
pub(super) fn file_findings(file: &FileAndDiskStats) -> Vec<DoctorFinding> {
    let mut findings = Vec::new();
    let mut report = |check, severity, message: String, fix: &str| {
        findings.push(DoctorFinding::around(
            check,
            severity,
            file.path.as_str(),
            message,
            fix,
        ));
    };

    match &file.file_system {
        Some((name, FileSystemKind::Network)) => report(
            "file-system",
            FindingSeverity::Error,
            format!(
                "it is on {name}, where SQLite's locks do not work: two programs can damage the file"
            ),
            "move it to a local disk, or share a Redis (`hourhand store copy`)",
        ),
        Some((name, FileSystemKind::Unknown)) => report(
            "file-system",
            FindingSeverity::Warning,
            format!("it is on {name}, where SQLite's locks may not work"),
            "make sure that it is not a network file system (`findmnt -T FILE`), or move it to a local disk",
        ),
        Some((name, FileSystemKind::Memory)) => report(
            "persistence",
            FindingSeverity::Warning,
            format!("it is on {name}, in memory: a restart of the machine loses all jobs"),
            "move it to a local disk",
        ),
        Some((_, FileSystemKind::Local)) | None => {}
    }

    if let (Some(free), Some(total)) = (file.free_bytes, file.disk_bytes) {
        if free < file.needed_bytes {
            report(
                "disk",
                FindingSeverity::Error,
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
                FindingSeverity::Warning,
                format!(
                    "its disk is nearly full: {} MiB free of {}",
                    mebibytes(free),
                    mebibytes(total)
                ),
                "free some space, or move the file to a larger disk",
            );
        }
    }

    if file.wal_bytes > WAL_BYTES_MAX {
        report(
            "log-size",
            FindingSeverity::Warning,
            format!(
                "its log has {} MiB: a program reads the file without pause",
                mebibytes(file.wal_bytes)
            ),
            "find the program that keeps the file open (`fuser -v FILE`), and end it",
        );
    }

    if let Some(mode) = file.mode
        && mode & OTHER_USERS_BITS != 0
    {
        report(
            "file-mode",
            FindingSeverity::Warning,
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

    fn healthy_file() -> FileAndDiskStats {
        FileAndDiskStats {
            path: "/var/lib/jobs.db".to_owned(),
            bytes: 1 << 20,
            wal_bytes: 4 << 20,
            needed_bytes: 20 << 20,
            free_bytes: Some(50 << 30),
            disk_bytes: Some(100 << 30),
            file_system: Some(("ext".to_owned(), FileSystemKind::Local)),
            mode: Some(0o660),
        }
    }

    fn reported_checks(file: &FileAndDiskStats) -> Vec<(FindingSeverity, &'static str)> {
        file_findings(file)
            .into_iter()
            .map(|finding| (finding.severity, finding.check))
            .collect()
    }

    #[test]
    fn each_file_problem_gets_its_check_and_severity() {
        let on = |name: &str, kind| Some((name.to_owned(), kind));
        let unknown = FileAndDiskStats {
            free_bytes: None,
            disk_bytes: None,
            file_system: None,
            mode: None,
            ..healthy_file()
        };
        for (file, expected) in [
            (healthy_file(), None),
            (unknown, None),
            (
                FileAndDiskStats {
                    free_bytes: Some(9 << 30),
                    disk_bytes: Some(4 << 40),
                    ..healthy_file()
                },
                None,
            ),
            (
                FileAndDiskStats {
                    file_system: on("nfs", FileSystemKind::Network),
                    ..healthy_file()
                },
                Some((FindingSeverity::Error, "file-system")),
            ),
            (
                FileAndDiskStats {
                    file_system: on("fuse", FileSystemKind::Unknown),
                    ..healthy_file()
                },
                Some((FindingSeverity::Warning, "file-system")),
            ),
            (
                FileAndDiskStats {
                    file_system: on("tmpfs", FileSystemKind::Memory),
                    ..healthy_file()
                },
                Some((FindingSeverity::Warning, "persistence")),
            ),
            (
                FileAndDiskStats {
                    free_bytes: Some(19 << 20),
                    ..healthy_file()
                },
                Some((FindingSeverity::Error, "disk")),
            ),
            (
                FileAndDiskStats {
                    free_bytes: Some(7 << 30),
                    ..healthy_file()
                },
                Some((FindingSeverity::Warning, "disk")),
            ),
            (
                FileAndDiskStats {
                    wal_bytes: 129 << 20,
                    ..healthy_file()
                },
                Some((FindingSeverity::Warning, "log-size")),
            ),
            (
                FileAndDiskStats {
                    mode: Some(0o644),
                    ..healthy_file()
                },
                Some((FindingSeverity::Warning, "file-mode")),
            ),
        ] {
            assert_eq!(
                reported_checks(&file),
                expected.into_iter().collect::<Vec<_>>(),
                "{file:?}"
            );
        }
    }
}
