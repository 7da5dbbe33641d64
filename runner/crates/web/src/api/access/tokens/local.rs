//! Writes and reads the file with the token `local`.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown};
use std::path::{Path, PathBuf};

use hourhand_util::private_dir;
use tempfile::NamedTempFile;

use super::record::SECRET_BYTES;
use super::{LOCAL_TOKEN_NAME, TOKEN_PREFIX, random_secret};

/// The file, in the state directory.
const LOCAL_FILE: &str = "api-token";
const ROOT_UID: u32 = 0;
/// The permission bits of the group and of other users.
const GROUP_AND_OTHERS: u32 = 0o077;

/// The token in a [`LocalTokenFile`].
#[derive(Default)]
pub struct LocalToken {
    pub token: String,
    /// The uid of the file's owner.
    pub owner: u32,
}

/// The file with the token `local`.
#[derive(Debug, Clone)]
pub struct LocalTokenFile(PathBuf);

impl LocalTokenFile {
    /// The file in this state directory. Does no IO.
    pub fn new(state_dir: &Path) -> Self {
        Self(state_dir.join(LOCAL_FILE))
    }

    /// Creates the file with a new token, unless it has one.
    ///
    /// # Errors
    /// When the directory cannot be made or written.
    pub fn create_if_missing(&self) -> io::Result<()> {
        if self.0.try_exists()? && !self.is_damaged() {
            return Ok(());
        }
        if let Some(dir) = self.0.parent() {
            // Members of its group may write it where they may write the store too.
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }

        // Other users can never read the file, because it is created with the mode 0600.
        let mut staged = NamedTempFile::new_in(self.0.parent().unwrap_or(&self.0))?;
        writeln!(
            staged,
            "{TOKEN_PREFIX}{LOCAL_TOKEN_NAME}_{}",
            random_secret()?
        )?;
        self.give_to_directory_owner(staged.as_file())?;

        staged.persist(&self.0)?;
        Ok(())
    }

    /// A power cut can leave the file empty, cut short, or with zeros.
    fn is_damaged(&self) -> bool {
        let Ok(bytes) = fs::read(&self.0) else {
            return false;
        };
        let prefix = format!("{TOKEN_PREFIX}{LOCAL_TOKEN_NAME}_");

        match bytes.trim_ascii().strip_prefix(prefix.as_bytes()) {
            Some(secret) => secret.len() < 2 * SECRET_BYTES || secret.contains(&0),
            None => true,
        }
    }

    /// If this process runs as root, makes the owner of the state directory own the file.
    fn give_to_directory_owner(&self, file: &File) -> io::Result<()> {
        if let Some(dir) = self.0.parent()
            && private_dir::current_uid() == ROOT_UID
            && let Ok(metadata) = fs::metadata(dir)
        {
            fchown(file, Some(metadata.uid()), Some(metadata.gid()))?;
        }
        Ok(())
    }

    /// The token, and the uid of the file's owner.
    ///
    /// # Errors
    /// When there is no file, this user may not read it, or another user could have written it.
    pub fn read(&self) -> io::Result<LocalToken> {
        let mut file = File::open(&self.0)?;
        let metadata = file.metadata()?;

        let own_uid = private_dir::current_uid();
        let has_foreign_owner =
            own_uid != ROOT_UID && ![own_uid, ROOT_UID].contains(&metadata.uid());
        let is_open_to_others = metadata.mode() & GROUP_AND_OTHERS != 0;
        if (has_foreign_owner || is_open_to_others) && !private_dir::has_private_volumes() {
            let reason = format!(
                "expected a file of this user that no other user can read or write: delete it, and restart the runner; {}",
                private_dir::PRIVATE_VOLUMES_HINT
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }

        let mut text = String::new();
        file.read_to_string(&mut text)?;
        Ok(LocalToken {
            token: text.trim().to_owned(),
            owner: metadata.uid(),
        })
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_token_stays_and_a_cut_one_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = LocalTokenFile::new(dir.path());
        let token_at_start = || {
            file.create_if_missing().unwrap();
            file.read().unwrap().token
        };

        let token = token_at_start();
        assert_eq!(token_at_start(), token);

        fs::write(file.path(), &token[..token.len() - 1]).unwrap();
        assert_eq!(token_at_start().len(), token.len());
    }
}
