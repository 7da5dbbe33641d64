//! Checks the disk's free space and file system.
//!
//! Enqueues fail before the disk is full. They leave a reserve, so that existing jobs can still be claimed and settled (rule 7).

use std::path::Path;

use hourhand_store::StoreError;
use rustix::fs::{StatVfsMountFlags, statfs, statvfs};

use super::files::file_size;
use super::tx::Tx;

/// Bytes that enqueues leave free: enough write-ahead log for the settles and releases of all runners.
const RESERVE_BYTES: u64 = 16 << 20;

/// Rejects new jobs of this many bytes if they would use the reserve. They count twice: for the write-ahead log and for
/// the file. The log's current content counts too, because it is still to be copied to the file.
pub(crate) fn check_free_space(tx: &Tx<'_>, bytes: u64) -> Result<(), StoreError> {
    let path = tx.path();
    let needed = needed_bytes(tx.wal_path(), bytes);

    if let Some(space) = disk_space(path)
        && space.free_bytes < needed
    {
        return Err(StoreError::Full(format!(
            "{}: {} MiB free on its disk, and the last {} are reserved for jobs that are stored already: free some space",
            path.display(),
            mebibytes(space.free_bytes),
            mebibytes(needed)
        )));
    }
    Ok(())
}

/// Converts bytes to whole MiB.
pub(crate) fn mebibytes(bytes: u64) -> u64 {
    bytes >> 20
}

/// The free space that new jobs of this many bytes need, given the current size of the write-ahead log.
pub(crate) fn needed_bytes(wal: &Path, bytes: u64) -> u64 {
    RESERVE_BYTES + 2 * bytes + file_size(wal)
}

/// Space on the disk of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DiskSpace {
    /// What a user may still write, in bytes.
    pub(crate) free_bytes: u64,
    /// The size of the disk, in bytes.
    pub(crate) total_bytes: u64,
}

/// The space on the disk of a file; `None` if `statvfs` fails.
pub(crate) fn disk_space(path: &Path) -> Option<DiskSpace> {
    let stats = statvfs(path).ok()?;
    Some(DiskSpace {
        free_bytes: stats.f_bavail * stats.f_frsize,
        total_bytes: stats.f_blocks * stats.f_frsize,
    })
}

/// Whether the file system of a file is mounted read-only.
pub(crate) fn is_read_only(path: &Path) -> bool {
    statvfs(path).is_ok_and(|stats| stats.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// How well SQLite works on a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileSystemKind {
    /// Locks and shared memory work, as on a local disk.
    Local,
    /// It is in memory, and lost at the next boot.
    Memory,
    /// A network file system or a VM's shared directory. Locks and shared memory do not work across machines.
    Network,
    /// It depends on the file system behind it, which is unknown.
    Unknown,
}

/// The file system of a file. An unknown one counts as local. `None` if `statfs` fails.
pub(crate) fn file_system(path: &Path) -> Option<(String, FileSystemKind)> {
    let stats = statfs(path).ok()?;
    // Some systems return the number in 32 bits with a sign.
    Some(file_system_by_magic(i64::from(stats.f_type as u32)))
}

/// The name and kind of the file system with this magic number in `statfs`.
fn file_system_by_magic(magic: i64) -> (String, FileSystemKind) {
    let (name, kind) = match magic {
        0xEF53 => ("ext", FileSystemKind::Local),
        0x5846_5342 => ("xfs", FileSystemKind::Local),
        0x9123_683E => ("btrfs", FileSystemKind::Local),
        0x2FC1_2FC1 => ("zfs", FileSystemKind::Local),
        0xF2F5_2010 => ("f2fs", FileSystemKind::Local),
        0xCA45_1A4E => ("bcachefs", FileSystemKind::Local),
        0x794C_7630 => ("overlayfs", FileSystemKind::Local),
        0x0102_1994 => ("tmpfs", FileSystemKind::Memory),
        0x8584_58F6 => ("ramfs", FileSystemKind::Memory),
        0x6969 => ("nfs", FileSystemKind::Network),
        0xFF53_4D42 => ("cifs", FileSystemKind::Network),
        0xFE53_4D42 => ("smb2", FileSystemKind::Network),
        0x517B => ("smb", FileSystemKind::Network),
        0x0102_1997 => ("9p", FileSystemKind::Network),
        0x00C3_6400 => ("ceph", FileSystemKind::Network),
        0x5346_414F => ("afs", FileSystemKind::Network),
        0x7375_7245 => ("coda", FileSystemKind::Network),
        0x0BD0_0BD0 => ("lustre", FileSystemKind::Network),
        0x4750_4653 => ("gpfs", FileSystemKind::Network),
        0x786F_4256 => ("vboxsf", FileSystemKind::Network),
        0x6573_5546 => ("fuse", FileSystemKind::Unknown),
        _ => return (format!("unknown ({magic:#x})"), FileSystemKind::Local),
    };
    (name.to_owned(), kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_systems_are_known_by_their_numbers() {
        assert_eq!(
            file_system_by_magic(0x6969),
            ("nfs".to_owned(), FileSystemKind::Network)
        );
        assert_eq!(
            file_system_by_magic(0xFF53_4D42),
            ("cifs".to_owned(), FileSystemKind::Network)
        );
        assert_eq!(
            file_system_by_magic(0x0102_1994),
            ("tmpfs".to_owned(), FileSystemKind::Memory)
        );
        assert_eq!(
            file_system_by_magic(7),
            ("unknown (0x7)".to_owned(), FileSystemKind::Local)
        );
        assert_eq!(
            file_system(Path::new("/proc/self")).map(|(_, kind)| kind),
            Some(FileSystemKind::Local)
        );
        assert_eq!(file_system(Path::new("/no/such/file")), None);
    }
}
