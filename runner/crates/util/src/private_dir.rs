//! Directories that only this user may write: for modules and compiled code.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Access, access};

/// The mode bits that let the group or all users write.
pub const OTHERS_WRITE: u32 = 0o022;
/// The mode bit with which only a file's owner may remove it from the directory.
const STICKY: u32 = 0o1000;
/// The user id of root.
pub const ROOT_UID: u32 = 0;

/// The fix for volumes on which `chmod` doesn't last: Kubernetes opens them to all users, or to a
/// group, at each mount.
pub const PRIVATE_VOLUMES_HINT: &str =
    "on a volume that no other user can reach, as in a pod, set private_volumes to on";

static PRIVATE_VOLUMES: AtomicBool = AtomicBool::new(false);

/// Whether a directory is the private one, or only lies above it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PrivateDirOrAncestor {
    Private,
    Ancestor,
}

/// Applies the setting `private_volumes` to this process: with it, owners and modes are not checked.
pub fn set_private_volumes(on: bool) {
    PRIVATE_VOLUMES.store(on, Ordering::Relaxed);
}

/// Whether the operator has declared that no other user can reach the cache and state directories.
pub fn has_private_volumes() -> bool {
    PRIVATE_VOLUMES.load(Ordering::Relaxed)
}

/// Creates the directory and those above it. Refuses one that other users may write or replace. Returns its path
/// without links: use that one.
///
/// # Errors
/// When it cannot be created, belongs to another user, or other users may write it or a directory above it.
pub fn create(dir: &Path) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    check(dir)
}

/// Refuses a directory that other users may write or replace. Returns its path without links: use that one, because no
/// other user can change where it leads.
///
/// # Errors
/// When it is missing, belongs to another user, or other users may write it or a directory above it.
pub fn check(dir: &Path) -> io::Result<PathBuf> {
    let canonical = fs::canonicalize(dir)?;
    check_permissions(&canonical, PrivateDirOrAncestor::Private, current_uid())?;
    Ok(canonical)
}

/// Finds out whether a runner could [`create`] and write the directory, and creates nothing. Root gets the answer for the
/// directory's owner.
///
/// # Errors
/// The error that the runner would get.
pub fn check_creatable(dir: &Path) -> io::Result<()> {
    let NearestExistingDir {
        path: nearest,
        is_requested_dir,
    } = nearest_writable_dir(dir)?;
    let role = if is_requested_dir {
        PrivateDirOrAncestor::Private
    } else {
        PrivateDirOrAncestor::Ancestor
    };
    let runner_uid = if current_uid() == ROOT_UID {
        fs::metadata(&nearest)?.uid()
    } else {
        current_uid()
    };

    check_permissions(&nearest, role, runner_uid)
}

/// A directory, or its nearest ancestor that exists.
#[derive(Debug)]
pub struct NearestExistingDir {
    pub path: PathBuf,
    pub is_requested_dir: bool,
}

/// The nearest directory that exists at or above `dir`, without links, and whether it is `dir` itself.
///
/// # Errors
/// When this user can't create files in it.
pub fn nearest_writable_dir(dir: &Path) -> io::Result<NearestExistingDir> {
    let dir = std::path::absolute(dir)?;
    let existing = dir.ancestors().find(|above| above.exists()).unwrap_or(&dir);

    // With the dot, a file in place of a directory is an error too.
    if let Err(error) = access(existing.join("."), Access::WRITE_OK | Access::EXEC_OK) {
        return Err(io::Error::new(
            error.kind(),
            format!("cannot write {}: {error}", existing.display()),
        ));
    }

    Ok(NearestExistingDir {
        path: fs::canonicalize(existing)?,
        is_requested_dir: existing == dir,
    })
}

/// Rejects the canonical path `dir` if a user other than `uid` could replace the files in it.
fn check_permissions(dir: &Path, role: PrivateDirOrAncestor, uid: u32) -> io::Result<()> {
    if has_private_volumes() {
        return Ok(());
    }

    let metadata = fs::metadata(dir)?;
    let owner = metadata.uid();
    let mode = metadata.mode() & 0o777;
    let must_be_private = role == PrivateDirOrAncestor::Private;
    let is_private = owner == uid && mode & OTHERS_WRITE == 0;
    if must_be_private && !is_private {
        return Err(permission_denied(format!(
            "expected a directory that belongs to this user ({uid}) and that no other user may write, got one of user \
             {owner} with mode {mode:03o}; {PRIVATE_VOLUMES_HINT}"
        )));
    }

    // `ancestors` begins with `dir` itself.
    for ancestor in dir.ancestors().skip(usize::from(must_be_private)) {
        let metadata = fs::metadata(ancestor)?;
        if let Some(reason) = unsafe_ancestor_reason(&metadata, uid) {
            let ancestor = ancestor.display();
            let fix = if metadata.uid() == uid {
                format!("`chmod go-w {ancestor}`, or ")
            } else {
                String::new()
            };
            return Err(permission_denied(format!(
                "{ancestor} {reason}, so that another user could replace what is kept below it: {fix}choose another cache \
                 directory; {PRIVATE_VOLUMES_HINT}"
            )));
        }
    }
    Ok(())
}

/// A temporary directory that no other user can read, for copies of stores and handlers.
///
/// # Errors
/// When it cannot be made.
pub fn temporary() -> io::Result<tempfile::TempDir> {
    tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
}

/// Writes a file atomically, under a temporary name, so that neither a reader nor a crash finds half of it. `finish` is called
/// before the rename.
///
/// # Errors
/// When the directory cannot be written.
pub fn write_atomically(
    path: &Path,
    bytes: &[u8],
    finish: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    let mut temporary = tempfile::Builder::new()
        .prefix(".")
        .suffix(".tmp")
        .permissions(Permissions::from_mode(0o666))
        .tempfile_in(path.parent().unwrap_or(path))?;

    temporary.write_all(bytes)?;
    finish(temporary.as_file())?;
    temporary.persist(path)?;
    Ok(())
}

/// Why another user could replace a directory below this one.
fn unsafe_ancestor_reason(metadata: &Metadata, uid: u32) -> Option<String> {
    let owner = metadata.uid();
    if owner != ROOT_UID && owner != uid {
        return Some(format!(
            "belongs to user {owner}, who is neither root nor the runner's user {uid}"
        ));
    }

    let mode = metadata.mode();
    let others_can_replace = mode & OTHERS_WRITE != 0 && mode & STICKY == 0;
    others_can_replace.then(|| format!("may be written by others (mode {:03o})", mode & 0o777))
}

fn permission_denied(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

/// The user id of this process.
pub fn current_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_temporary_directory_is_closed_to_other_users() {
        let dir = temporary().expect("a directory");
        let mode = dir.path().metadata().expect("its metadata").mode();
        assert_eq!(mode & 0o077, 0);
    }

    #[test]
    fn a_directory_below_one_that_others_can_write_is_rejected() {
        let root = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(root.path()).unwrap();
        let chmod = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap()
        };
        let code = root.join("a/b/code");
        assert_eq!(create(&code).unwrap(), code);

        for mode in [0o777, 0o775, 0o757] {
            chmod(&root.join("a"), mode);
            let error = create(&code).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
            let named = format!(
                "{} may be written by others (mode {mode:03o})",
                root.join("a").display()
            );
            assert!(error.to_string().contains(&named), "{error}");
        }

        // Like the system's directory for temporary files.
        chmod(&root.join("a"), 0o1777);
        assert_eq!(check(&code).unwrap(), code);
        chmod(&root.join("a"), 0o755);

        // A link is followed once. Its target is checked and used.
        symlink(root.join("a"), root.join("link")).unwrap();
        assert_eq!(check(&root.join("link/b/code")).unwrap(), code);
        chmod(&root.join("a"), 0o777);
        assert!(check(&root.join("link/b/code")).is_err());
    }

    #[test]
    fn an_ancestor_of_another_user_is_rejected_with_its_owner() {
        let root = fs::metadata("/").unwrap();
        assert!(
            unsafe_ancestor_reason(&root, current_uid())
                .is_none_or(|reason| reason.contains("belongs to user"))
        );
        let mine = tempfile::tempdir().unwrap();
        let metadata = fs::metadata(mine.path()).unwrap();
        assert_eq!(unsafe_ancestor_reason(&metadata, metadata.uid()), None);
        if metadata.uid() != 0 {
            let reason = unsafe_ancestor_reason(&metadata, metadata.uid() + 1).unwrap();
            assert!(
                reason.contains(&format!("belongs to user {}", metadata.uid())),
                "{reason}"
            );
        }
    }
}
