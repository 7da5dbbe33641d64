//! Writes and reads the file with the token `local`.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use hourhand_util::own_dir;

use super::{LOCAL, START, secret};

/// The file, in the state directory.
const LOCAL_FILE: &str = "api-token";

/// The file with the token `local`.
#[derive(Debug, Clone)]
pub struct LocalToken(PathBuf);

impl LocalToken {
    /// The one in this state directory. Touches nothing.
    pub fn new(state_dir: &Path) -> Self {
        Self(state_dir.join(LOCAL_FILE))
    }

    /// Makes the file, unless it is there.
    ///
    /// # Errors
    /// When the directory cannot be made or written.
    pub fn make(&self) -> io::Result<()> {
        if self.0.try_exists()? {
            return Ok(());
        }
        if let Some(dir) = self.0.parent() {
            // Members of its group may write it where they may write the store too.
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        // Other users can never read the file.
        let staged = self
            .0
            .with_file_name(format!(".{LOCAL_FILE}.{}", secret()?));
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&staged)?;
        let text = format!("{START}{LOCAL}_{}\n", secret()?);
        let written = file.write_all(text.as_bytes());
        // Root makes it for the user whose directory it is.
        let owner = self
            .0
            .parent()
            .filter(|_| own_dir::own_user() == 0)
            .and_then(|dir| fs::metadata(dir).ok());
        let given = owner.map_or(Ok(()), |dir| {
            fchown(&file, Some(dir.uid()), Some(dir.gid()))
        });
        let written = written
            .and(given)
            .and_then(|()| fs::rename(&staged, &self.0));
        if written.is_err() {
            let _ = fs::remove_file(&staged);
        }
        written
    }

    /// The token, and the user whose it is.
    ///
    /// # Errors
    /// When there is no file, this user may not read it, or another user could have written it.
    pub fn read(&self) -> io::Result<(String, u32)> {
        let mut file = File::open(&self.0)?;
        let metadata = file.metadata()?;
        let us = own_dir::own_user();
        let is_open = ![us, 0].contains(&metadata.uid()) && us != 0 || metadata.mode() & 0o077 != 0;
        if is_open && !own_dir::has_private_volumes() {
            let why = format!(
                "expected a file of this user that no other user can read or write: delete it, and restart the runner; {}",
                own_dir::IN_A_POD
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        Ok((text.trim().to_owned(), metadata.uid()))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}
