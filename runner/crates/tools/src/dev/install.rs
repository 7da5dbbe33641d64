//! Installs built modules and their manifests into the handlers directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_commands::local::load::ModuleAndManifestPaths;
use hourhand_sandbox::HandlerFileFormat;
use hourhand_util::private_dir::write_atomically;

/// The file that a session locks in its directory.
const SESSION_LOCK_FILE: &str = ".session";
/// Most sessions in one working directory.
const SESSIONS_MAX: u32 = 100;
/// The runner loads a file of this age at once. It waits a while for further writes to a new one.
const BACKDATE_BY: Duration = Duration::from_secs(10);

/// Takes a handlers directory below `parent` for this session, and creates it if necessary. Returns
/// the lock file too: while it is open, no other session takes the directory.
///
/// # Errors
/// When no directory can be created or locked.
pub(super) fn lock_session_dir(parent: &Path) -> io::Result<(PathBuf, File)> {
    for number in 1..=SESSIONS_MAX {
        let name = if number == 1 {
            "handlers".to_owned()
        } else {
            format!("handlers-{number}")
        };
        let dir = parent.join(name);
        fs::create_dir_all(&dir)?;

        let lock = File::create(dir.join(SESSION_LOCK_FILE))?;
        match lock.try_lock() {
            Ok(()) => return Ok((dir, lock)),
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }

    Err(io::Error::other(format!(
        "{SESSIONS_MAX} sessions are running here already"
    )))
}

/// The handlers directory of this session.
#[derive(Debug)]
pub(super) struct DevHandlersDirectory {
    dir: PathBuf,
    /// The lock, held by this session.
    lock: File,
    /// The installed files, by the index of their project.
    files_by_project: BTreeMap<usize, BTreeSet<PathBuf>>,
    project_count: usize,
}

impl DevHandlersDirectory {
    /// An existing directory for this many projects.
    pub(super) fn new(dir: PathBuf, lock: File, project_count: usize) -> Self {
        Self {
            dir,
            lock,
            files_by_project: BTreeMap::new(),
            project_count,
        }
    }

    /// Creates and locks the directory again if it was deleted. Fails if another session has taken it since.
    fn recreate_if_deleted(&mut self) -> io::Result<()> {
        let file_id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let path = self.dir.join(SESSION_LOCK_FILE);
        let file_at_path = fs::metadata(&path).map(file_id).ok();
        let locked_file = file_id(self.lock.metadata()?);
        if file_at_path == Some(locked_file) {
            return Ok(());
        }

        fs::create_dir_all(&self.dir)?;
        let lock = File::create(&path)?;
        lock.try_lock().map_err(|_| {
            let dir = self.dir.display();
            io::Error::other(format!(
                "{dir} was deleted and another session uses it now: restart this one"
            ))
        })?;
        self.lock = lock;
        Ok(())
    }

    /// Installs the modules of a project, and removes those that it no longer builds. Returns the names of new and
    /// changed files.
    ///
    /// # Errors
    /// When a file cannot be read or written, or two projects build a module of the same name.
    pub(super) fn install(
        &mut self,
        project_index: usize,
        artifacts: &[ModuleAndManifestPaths],
    ) -> io::Result<Vec<String>> {
        let mut files = BTreeSet::new();
        let mut changed = Vec::new();
        self.recreate_if_deleted()?;

        for artifact in artifacts {
            let stem = &artifact.name;
            let name = artifact.file_name();
            let module = self.dir.join(&name);
            let manifest = self.dir.join(format!("{stem}.toml"));

            let is_of_other_project = self
                .files_by_project
                .iter()
                .any(|(owner, owned)| *owner != project_index && owned.contains(&module));
            if is_of_other_project || files.contains(&module) {
                return Err(io::Error::other(format!(
                    "two modules are called {name}: rename a crate or a manifest"
                )));
            }

            // The manifest first, so that a new module never gets the grants of the old one.
            if let Some(source) = &artifact.manifest {
                if copy_if_changed(source, &manifest)? {
                    changed.push(format!("{stem}.toml"));
                }
                files.insert(manifest);
            }
            if copy_if_changed(&artifact.module, &module)? {
                changed.push(name);
            }
            files.insert(module);
        }

        let previous_files = self
            .files_by_project
            .insert(project_index, files)
            .unwrap_or_default();
        for obsolete in previous_files.difference(&self.files_by_project[&project_index]) {
            remove_if_present(obsolete)?;
        }

        let are_all_installed = self.files_by_project.len() == self.project_count;
        if are_all_installed {
            self.remove_old_handlers()?;
        }
        Ok(changed)
    }

    /// Removes handlers of an earlier session that no project builds.
    fn remove_old_handlers(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            let is_built = self
                .files_by_project
                .values()
                .any(|files| files.contains(&path));
            if HandlerFileFormat::from_path(&path).is_some() && !is_built {
                remove_if_present(&path)?;
            }
        }
        Ok(())
    }
}

/// Installs a file by a rename. False if the target is already the same.
fn copy_if_changed(source: &Path, target: &Path) -> io::Result<bool> {
    let with_path =
        |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", source.display()));
    let bytes = fs::read(source).map_err(with_path)?;
    if fs::read(target).is_ok_and(|existing| existing == bytes) {
        return Ok(false);
    }

    write_atomically(target, &bytes, |file| {
        file.set_modified(file.metadata()?.modified()? - BACKDATE_BY)
    })?;
    Ok(true)
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).expect("a folder");
        let mut names: Vec<String> = entries
            .map(|entry| {
                entry
                    .expect("an entry")
                    .file_name()
                    .to_string_lossy()
                    .into_owned()
            })
            .filter(|name| name != SESSION_LOCK_FILE)
            .collect();
        names.sort();
        names
    }

    #[test]
    fn each_session_locks_the_first_free_directory() {
        let dir = tempfile::tempdir().expect("a folder");
        let (first, lock) = lock_session_dir(dir.path()).expect("a folder");
        let (second, _other) = lock_session_dir(dir.path()).expect("a folder");
        assert_eq!(
            (first.as_path(), second),
            (&*dir.path().join("handlers"), dir.path().join("handlers-2"))
        );
        drop(lock);
        assert_eq!(lock_session_dir(dir.path()).expect("a folder").0, first);
    }

    #[test]
    fn the_directory_holds_only_the_latest_build_of_each_project() {
        let dir = tempfile::tempdir().expect("a folder");
        let path_of = |name: &str| dir.path().join(name);
        let handlers = path_of("handlers");
        fs::create_dir(&handlers).expect("a folder");
        for (name, text) in [
            ("a.wasm", "a"),
            ("b.wasm", "b"),
            ("a.toml", "t"),
            ("handlers/old.wasm", "o"),
        ] {
            fs::write(path_of(name), text).expect("a file");
        }
        let artifact =
            |name: &str| ModuleAndManifestPaths::with_manifest_in(path_of(name), dir.path());
        let lock = File::create(handlers.join(SESSION_LOCK_FILE)).expect("a lock");
        let mut install_dir = DevHandlersDirectory::new(handlers.clone(), lock, 2);

        assert_eq!(
            install_dir
                .install(0, &[artifact("a.wasm")])
                .expect("installed"),
            ["a.toml", "a.wasm"]
        );
        assert_eq!(
            file_names(&handlers),
            ["a.toml", "a.wasm", "old.wasm"],
            "the second project may have made it"
        );

        assert_eq!(
            install_dir
                .install(1, &[artifact("b.wasm")])
                .expect("installed"),
            ["b.wasm"]
        );
        assert_eq!(file_names(&handlers), ["a.toml", "a.wasm", "b.wasm"]);

        assert_eq!(
            install_dir
                .install(0, &[artifact("a.wasm")])
                .expect("installed"),
            [] as [String; 0]
        );

        fs::remove_file(path_of("a.toml")).expect("removed");
        fs::write(path_of("a.wasm"), "other").expect("a file");
        assert_eq!(
            install_dir
                .install(0, &[artifact("a.wasm")])
                .expect("installed"),
            ["a.wasm"]
        );
        assert_eq!(file_names(&handlers), ["a.wasm", "b.wasm"]);

        let error = install_dir
            .install(1, &[artifact("a.wasm")])
            .expect_err("the same name");
        assert!(
            error.to_string().contains("two modules are called a.wasm"),
            "{error}"
        );

        assert_eq!(
            install_dir.install(1, &[]).expect("installed"),
            [] as [String; 0]
        );
        assert_eq!(file_names(&handlers), ["a.wasm"]);
    }
}
