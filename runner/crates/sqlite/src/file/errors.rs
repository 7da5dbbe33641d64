//! Converts SQLite errors to `StoreError`s with advice for the user.

use std::io::ErrorKind::PermissionDenied;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use hourhand_store::StoreError;
use rusqlite::{ErrorCode, ffi};

use super::disk::is_read_only;
use super::files::{companion_path, explicit_parent};

/// Converts an SQLite error on the file at `path`.
pub(crate) fn store_error(error: &rusqlite::Error, path: &Path) -> StoreError {
    let shown_path = path.display();
    let code = error.sqlite_error_code();
    let extended = error.sqlite_extended_error_code().unwrap_or_default();

    match code {
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => {
            StoreError::not_ready(format!(
                "{shown_path}: another program has locked the file for too long: end that program, or try again"
            ))
        }
        Some(ErrorCode::DiskFull) => disk_full_error(path),
        Some(ErrorCode::OutOfMemory) => StoreError::Full(format!("{shown_path}: no memory left")),
        Some(ErrorCode::CannotOpen) => StoreError::Unreachable(cannot_open_message(path)),
        Some(ErrorCode::ReadOnly) if extended == ffi::SQLITE_READONLY_DBMOVED => {
            StoreError::Unreachable(format!(
                "{shown_path} was moved or deleted while it was open"
            ))
        }
        Some(ErrorCode::PermissionDenied | ErrorCode::ReadOnly) => StoreError::refused(format!(
            "{shown_path} cannot be written: {}",
            permission_advice(path)
        )),
        Some(ErrorCode::NotADatabase) => not_a_database_error(path),
        Some(ErrorCode::DatabaseCorrupt) => StoreError::refused(format!(
            "{shown_path} is damaged ({error}): keep a copy, and run `hourhand doctor`"
        )),
        // The `-shm` file could not grow, which also means a full disk.
        Some(ErrorCode::SystemIoFailure) if extended == ffi::SQLITE_IOERR_SHMSIZE => {
            disk_full_error(path)
        }
        Some(ErrorCode::SystemIoFailure | ErrorCode::FileLockingProtocolFailed) => {
            StoreError::Unreachable(format!(
                "{shown_path}: its disk fails ({error}): look at the system's log, and at the disk's health and quota"
            ))
        }
        _ => StoreError::refused(format!("{shown_path}: {error}")),
    }
}

/// Whether the connection must not be used again.
pub(crate) fn breaks_connection(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::Unreachable(_) | StoreError::Refused { .. }
    )
}

/// The error for a file that is not an SQLite database.
pub(crate) fn not_a_database_error(path: &Path) -> StoreError {
    StoreError::refused(format!(
        "{} is not an SQLite database: name another file, or move it away",
        path.display()
    ))
}

fn disk_full_error(path: &Path) -> StoreError {
    StoreError::Full(format!(
        "{}: the disk is full; free some space, and jobs continue",
        path.display()
    ))
}

/// Rejects a path that can't be a file right away, instead of at the first call.
///
/// # Errors
/// What is wrong with the path.
pub(crate) fn check_path(path: &Path) -> Result<(), StoreError> {
    match path_problem(path) {
        Some(problem) => Err(StoreError::Invalid(problem)),
        None => Ok(()),
    }
}

fn path_problem(path: &Path) -> Option<String> {
    let shown_path = path.display();
    if path.is_dir() {
        return Some(format!(
            "{shown_path} is a directory: expected the path of a file, such as {shown_path}/hourhand.db"
        ));
    }

    let directory = explicit_parent(path)?;
    let is_missing = match directory.metadata() {
        Ok(metadata) => !metadata.is_dir(),
        // If permission is denied, the directory may still exist.
        Err(error) => error.kind() != PermissionDenied,
    };
    is_missing.then(|| {
        format!(
            "{shown_path} cannot be opened: there is no directory {}; create it first",
            directory.display()
        )
    })
}

fn cannot_open_message(path: &Path) -> String {
    let shown_path = path.display();
    path_problem(path)
        .unwrap_or_else(|| format!("{shown_path} cannot be opened: {}", permission_advice(path)))
}

/// Why this user can't read or write a file, with what `ls -l` shows.
fn permission_advice(path: &Path) -> String {
    let directory = explicit_parent(path).unwrap_or(Path::new("."));
    if is_read_only(directory) {
        return "its file system is mounted read-only: mount it writable, or name another file"
            .to_owned();
    }

    let mut ownership = format!("it is user {}", rustix::process::geteuid().as_raw());
    for (label, metadata) in [
        ("file", path.metadata()),
        ("directory", directory.metadata()),
    ] {
        if let Ok(metadata) = metadata {
            ownership += &format!(
                "; {label}: user {}, mode {:04o}",
                metadata.uid(),
                metadata.mode() & 0o7777
            );
        }
    }

    let advice = format!(
        "this user needs read and write permission for the file and its directory ({ownership})"
    );
    match chown_advice(path) {
        Some(chown) => format!("{advice}; {chown}"),
        None => advice,
    }
}

/// Suggests `chown` if root created the store's file, its `-wal` or its `-shm` in another user's
/// directory.
fn chown_advice(path: &Path) -> Option<String> {
    let belongs_to_root = |path: &Path| path.metadata().is_ok_and(|metadata| metadata.uid() == 0);
    let file = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let directory = file.parent().unwrap_or(Path::new("/"));

    let files = [
        file.clone(),
        companion_path(&file, "-wal"),
        companion_path(&file, "-shm"),
    ];
    let root_file = files.iter().find(|file| belongs_to_root(file))?;
    if belongs_to_root(directory) {
        return None;
    }

    Some(format!(
        "{} belongs to root: run `chown --reference={} {}*` as root",
        root_file.display(),
        directory.display(),
        file.display()
    ))
}
