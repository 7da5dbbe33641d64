//! Writes the files of `init` and `handler new`: all of them, or none.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use hourhand_admin::operate::exit::ActionError;

/// Files and directories that were just created. Dropping it removes them.
pub(crate) struct NewFiles(Vec<PathBuf>);

impl NewFiles {
    /// Writes paths and texts below `dir`. An existing file is an error.
    pub(crate) fn write(dir: &Path, files: &[(String, String)]) -> Result<Self, ActionError> {
        let mut new = Self(Vec::new());
        for (path, text) in files {
            let path = dir.join(path);
            new.add(&path, text)
                .map_err(|error| cannot_write(&path, &error))?;
        }
        Ok(new)
    }

    pub(crate) fn keep(mut self) {
        self.0.clear();
    }

    /// A script is executable. A file of variables has secrets, so only its owner can read it.
    fn add(&mut self, path: &Path, text: &str) -> io::Result<()> {
        let missing = path
            .ancestors()
            .skip(1)
            .take_while(|dir| dir.symlink_metadata().is_err());
        self.0.extend(
            Vec::from_iter(missing)
                .into_iter()
                .rev()
                .map(Path::to_owned),
        );
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let public = if text.starts_with("#!/") {
            0o777
        } else {
            0o666
        };
        let mode = if path.extension().is_some_and(|it| it == "env") {
            0o600
        } else {
            public
        };
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(path)?;
        self.0.push(path.to_owned());
        file.write_all(text.as_bytes())
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        for path in self.0.iter().rev() {
            let _ = if path.is_dir() {
                fs::remove_dir(path)
            } else {
                fs::remove_file(path)
            };
        }
    }
}

pub(crate) fn cannot_write(path: impl AsRef<Path>, error: &io::Error) -> ActionError {
    ActionError::failed(format!(
        "cannot write {}: {error}: nothing was written",
        path.as_ref().display()
    ))
}
