//! The source files of a project, and which of them have changed. Compares contents: events of the file system are only
//! hints.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

/// Directories with generated files, at any depth.
const TOOLS_FOLDERS: [&str; 2] = ["node_modules", "__pycache__"];
/// Directories with generated files, only at the top of the project.
const OUTPUT_FOLDERS: [&str; 7] = ["target", "dist", "build", "venv", "env", "fixtures", "pkg"];
/// Files that mark a directory with generated files.
const TOOLS_MARKS: [&str; 2] = ["CACHEDIR.TAG", "pyvenv.cfg"];
/// Endings of files that are no sources: modules, logs, databases, and temporary files of editors.
const NO_SOURCES: [&str; 14] = [
    ".wasm",
    ".log",
    ".db",
    ".db-wal",
    ".db-shm",
    ".sqlite",
    ".sqlite3",
    "-wal",
    "-shm",
    "-journal",
    "~",
    ".tmp",
    ".staged",
    ".kate-swp",
];
/// Larger files are compared by length and times only, in bytes.
const HASHED_BYTES_MAX: u64 = 4 << 20;
/// Most files that are watched in a project.
pub(in crate::dev) const FILES_MAX: usize = 20_000;
/// The state of a file at the last scan.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Seen {
    /// Length, inode and times. The contents are read only if these change.
    metadata: (u64, u64, i64, i64, i64, i64),
    contents: [u8; 32],
}

/// The files of a project at the last scan.
#[derive(Debug)]
pub(super) struct Files {
    root: PathBuf,
    seen: BTreeMap<PathBuf, Seen>,
    /// The directories with sources, including that of the project.
    pub(super) folders: BTreeSet<PathBuf>,
    /// Visited directories by device and inode, as links may form a cycle.
    entered: BTreeSet<(u64, u64)>,
}

/// Files whose contents changed since the last scan (`other`), and files that were rewritten with the same contents.
pub(super) struct Changes {
    pub(super) other: Vec<PathBuf>,
    pub(super) rewritten: BTreeSet<PathBuf>,
}

impl Files {
    /// Starts with no known files: the first scan reports all files as changed.
    pub(super) fn new(root: PathBuf) -> Self {
        Self {
            root,
            seen: BTreeMap::new(),
            folders: BTreeSet::new(),
            entered: BTreeSet::new(),
        }
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.seen.keys()
    }

    /// Whether there are more than [`FILES_MAX`] files.
    pub(super) fn is_cut(&self) -> bool {
        self.seen.len() >= FILES_MAX
    }

    /// Scans the project again, and returns the changes.
    pub(super) fn changes(&mut self) -> Changes {
        let before = std::mem::take(&mut self.seen);
        self.folders.clear();
        self.entered.clear();
        let root = self.root.clone();
        self.walk(&root, &before);
        let mut changes = Changes {
            other: Vec::new(),
            rewritten: BTreeSet::new(),
        };
        for (path, seen) in &self.seen {
            match before.get(path) {
                Some(was) if was == seen => {}
                Some(was) if was.contents == seen.contents => {
                    changes.rewritten.insert(path.clone());
                }
                _ => changes.other.push(path.clone()),
            }
        }
        changes.other.extend(
            before
                .into_keys()
                .filter(|path| !self.seen.contains_key(path)),
        );
        changes
    }

    fn walk(&mut self, dir: &Path, before: &BTreeMap<PathBuf, Seen>) {
        let (Ok(entries), Ok(metadata)) = (fs::read_dir(dir), fs::metadata(dir)) else {
            return;
        };
        if !self.entered.insert((metadata.dev(), metadata.ino())) {
            return;
        }
        self.folders.insert(dir.to_owned());
        for entry in entries.filter_map(Result::ok) {
            if self.is_cut() {
                return;
            }
            let (path, name) = (entry.path(), entry.file_name());
            let name = name.to_string_lossy();
            let Ok(metadata) = fs::metadata(&path) else {
                continue;
            };
            if metadata.is_dir() {
                if !is_ignored_folder(&path, &name, dir == self.root) {
                    self.walk(&path, before);
                }
            } else if !is_ignored_file(&name)
                && metadata.is_file()
                && !is_own_output(&metadata)
                && let Some(seen) = see(&path, &metadata, before.get(&path))
            {
                self.seen.insert(path, seen);
            }
        }
    }
}

fn is_ignored_folder(path: &Path, name: &str, in_root: bool) -> bool {
    // `.cargo` has settings for the build. `.git`, `.venv`, `.hourhand` and others have no sources.
    TOOLS_FOLDERS.contains(&name)
        || in_root && OUTPUT_FOLDERS.contains(&name)
        || name.starts_with('.') && name != ".cargo"
        || TOOLS_MARKS.iter().any(|mark| path.join(mark).is_file())
}

fn is_ignored_file(name: &str) -> bool {
    let is_vims = name
        .rsplit_once(".sw")
        .is_some_and(|(_, rest)| rest.len() == 1);
    NO_SOURCES.iter().any(|end| name.ends_with(end))
        || name.starts_with(".#")
        || name.starts_with('#')
        || is_vims
        || name == "4913"
}

/// Whether stdout or stderr of this process go to this file.
fn is_own_output(metadata: &Metadata) -> bool {
    let is_it = |output: &dyn AsFd| {
        let file = output.as_fd().try_clone_to_owned().map(File::from);
        let of_output = file.and_then(|file| file.metadata());
        of_output
            .is_ok_and(|output| (output.dev(), output.ino()) == (metadata.dev(), metadata.ino()))
    };
    is_it(&io::stdout()) || is_it(&io::stderr())
}

fn see(path: &Path, metadata: &Metadata, before: Option<&Seen>) -> Option<Seen> {
    let m = metadata;
    let seen = (
        m.len(),
        m.ino(),
        m.mtime(),
        m.mtime_nsec(),
        m.ctime(),
        m.ctime_nsec(),
    );
    if let Some(before) = before.filter(|before| before.metadata == seen) {
        return Some(before.clone());
    }
    // A part of such a file can be valid. Closing it brings the next scan.
    let is_text = path
        .extension()
        .is_some_and(|extension| extension == "sql" || extension == "toml");
    if is_text && hourhand_handlers::is_open_for_writing(path) {
        return before.cloned();
    }
    let contents = if m.len() <= HASHED_BYTES_MAX {
        Sha256::digest(fs::read(path).ok()?).into()
    } else {
        Sha256::digest(format!("{seen:?}")).into()
    };
    Some(Seen {
        metadata: seen,
        contents,
    })
}
