//! Reads and writes pins. The file `NAME.pin` beside `NAME.wasm` holds the hash of the version that must serve. A pin
//! applies to every runner of the handlers directory, across restarts, until it is removed.
//!
//! The pinned module and manifest are copied beside the pin, under names that scans ignore. The copies are needed
//! because each runner keeps its own versions, and may lack this one. A pin that was written by hand has no copies, and
//! uses the manifest in the directory.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use hourhand_sandbox::HandlerFileFormat;
use hourhand_util::private_dir;
use hourhand_util::text::{self, utf8_reader};

use crate::directory::file_check;
use crate::files::{module_path, read};
use crate::manifest::MANIFEST_BYTES_MAX;
use crate::{HandlerVersionCache, MODULE_BYTES_MAX, sha256_of};

/// The minimum and maximum number of hex digits that identify a version. Records of runs hold twelve.
const DIGITS_MIN: usize = 12;
const DIGITS_MAX: usize = 64;
/// The prefix of the first line of the manifest's copy. The hash of its module follows.
const MANIFEST_HEADER_PREFIX: &str = "# manifest of ";
/// The longest pin, in bytes.
const FILE_BYTES_MAX: u64 = 4_096;

/// A text is not the start of a module's hash. The message does not quote it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidHashPrefixError(String);

hourhand_core::error_into_string!(InvalidHashPrefixError);

/// The contents of a pin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionPin {
    /// The hash or hash prefix of the pinned version, or the error in the pin file.
    pub hash_prefix: Result<String, String>,
    /// When the pin was written, in milliseconds since 1970.
    pub since_ms: u64,
    /// When the copy of the manifest was written. A new copy means a new version.
    manifest_ms: Option<u64>,
}

/// The name of a pin without `.pin`; `None` for other files.
pub(crate) fn stem(name: &str) -> Option<&str> {
    name.strip_suffix(".pin")
        .filter(|stem| !stem.is_empty() && !name.starts_with('.'))
}

/// The pin of the module `stem` in the handlers directory `dir`.
pub fn pin_file(dir: &Path, stem: &str) -> PathBuf {
    dir.join(format!("{stem}.pin"))
}

/// The copy of the pinned module. It has this name in every format.
pub fn module_copy_path(dir: &Path, stem: &str) -> PathBuf {
    dir.join(format!(".{stem}.pinned.wasm"))
}

/// The copy of its manifest. The first line names the module that it belongs to.
fn manifest_copy_path(dir: &Path, stem: &str) -> PathBuf {
    dir.join(format!(".{stem}.pinned.toml"))
}

fn manifest_header(sha256: &str) -> String {
    format!("{MANIFEST_HEADER_PREFIX}{sha256}\n")
}

/// A module with its manifest, not loaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModuleBytesAndManifest {
    /// The module.
    pub bytes: Vec<u8>,
    /// Its manifest.
    pub manifest: SavedManifestText,
}

impl ModuleBytesAndManifest {
    /// The manifest that applies. A webhook is its own manifest, whatever is stored with it.
    pub(crate) fn applied_manifest(&self) -> SavedManifestText {
        if HandlerFileFormat::from_contents(&self.bytes) == HandlerFileFormat::Webhook
            && let Ok(text) = text::decode_text(&self.bytes)
        {
            return SavedManifestText::Text(text);
        }

        self.manifest.clone()
    }
}

/// The manifest of a stored version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SavedManifestText {
    /// There is none.
    None,
    /// It has this text.
    Text(String),
    /// Unknown: the manifest in the handlers directory applies.
    Unknown,
}

/// Reads the pin of a module; `None` when it has none.
pub fn read(dir: &Path, stem: &str) -> Option<VersionPin> {
    let contents = read_text_and_mtime(&pin_file(dir, stem));
    let manifest_ms = fs::metadata(manifest_copy_path(dir, stem))
        .and_then(|metadata| mtime_ms(&metadata))
        .ok();

    match contents {
        Ok((text, since_ms)) => Some(VersionPin {
            hash_prefix: parse_hash_prefix(&text).map_err(|error| error.to_string()),
            since_ms,
            manifest_ms,
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        // An unreadable pin is still a pin, so no other version may begin to serve.
        Err(error) => Some(VersionPin {
            hash_prefix: Err(format!("cannot be read: {error}")),
            since_ms: 0,
            manifest_ms,
        }),
    }
}

fn read_text_and_mtime(path: &Path) -> io::Result<(String, u64)> {
    let file = read::open_regular_file(path)?;
    let modified_ms = mtime_ms(&file.metadata()?)?;

    let mut text = String::new();
    utf8_reader(file.take(FILE_BYTES_MAX)).read_to_string(&mut text)?;
    Ok((text, modified_ms))
}

/// The modification time in milliseconds since 1970; 0 if it is earlier.
fn mtime_ms(metadata: &fs::Metadata) -> io::Result<u64> {
    let since_epoch = metadata.modified()?.duration_since(UNIX_EPOCH);
    Ok(since_epoch.unwrap_or_default().as_millis() as u64)
}

/// Parses the hash or hash prefix in `text`, and returns it in lower case.
///
/// # Errors
/// A message with the expected form and a description of the input.
pub fn parse_hash_prefix(text: &str) -> Result<String, InvalidHashPrefixError> {
    let text = text.trim();
    let is_hex = text.bytes().all(|b| b.is_ascii_hexdigit());
    if is_hex && (DIGITS_MIN..=DIGITS_MAX).contains(&text.len()) {
        return Ok(text.to_ascii_lowercase());
    }

    // Not quoted: a pin may be a link to a secret file.
    Err(InvalidHashPrefixError(format!(
        "expected {DIGITS_MIN} to {DIGITS_MAX} hex digits of a module's sha256, got {} bytes of {}text",
        text.len(),
        if is_hex { "" } else { "other " }
    )))
}

/// Pins the module `stem` to a version. The copies are written before the pin, so that a runner that sees the pin finds
/// them.
///
/// # Errors
/// When the directory cannot be written.
pub fn write(dir: &Path, stem: &str, version: &ModuleBytesAndManifest) -> io::Result<()> {
    let sha256 = sha256_of(&version.bytes);
    // The same users may read these files and the module, whatever the umask is.
    let module = fs::metadata(module_path::resolve_from_files(dir, stem));
    let mode = module.map_or(0o644, |module| module.permissions().mode() & 0o777);

    write_synced(&module_copy_path(dir, stem), &version.bytes, mode)?;

    let manifest_path = manifest_copy_path(dir, stem);
    let header = manifest_header(&sha256);
    match &version.manifest {
        SavedManifestText::Unknown => {
            remove_if_exists(&manifest_path)?;
        }
        SavedManifestText::None => write_synced(&manifest_path, header.as_bytes(), mode)?,
        SavedManifestText::Text(text) => {
            write_synced(&manifest_path, (header + text).as_bytes(), mode)?
        }
    }

    write_synced(&pin_file(dir, stem), format!("{sha256}\n").as_bytes(), mode)
}

/// Removes the pin of a module, and the copies. False when there was no pin.
///
/// # Errors
/// When the directory cannot be written.
pub fn remove(dir: &Path, stem: &str) -> io::Result<bool> {
    let was_pinned = remove_if_exists(&pin_file(dir, stem))?;
    remove_if_exists(&module_copy_path(dir, stem))?;
    remove_if_exists(&manifest_copy_path(dir, stem))?;
    Ok(was_pinned)
}

/// Removes a file. False when there was none.
pub(crate) fn remove_if_exists(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn write_synced(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    private_dir::write_atomically(path, bytes, |file| {
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        file.sync_all()
    })
}

/// Finds the version whose hash begins with `hash_prefix`, and the manifest that was pinned with it.
/// Searches the kept versions, the copy beside the pin, and the module file.
///
/// # Errors
/// The places that were searched.
pub(crate) fn find_version(
    file: &Path,
    hash_prefix: &str,
    versions: Option<&HandlerVersionCache>,
    bytes_max: u64,
) -> Result<ModuleBytesAndManifest, String> {
    let dir = file.parent().unwrap_or(Path::new(""));
    let stem = &file_check::stem_of(file);
    let with_manifest = |bytes: Vec<u8>| {
        let sha256 = sha256_of(&bytes);
        let mut manifest = read_manifest_copy(dir, stem, &sha256)?;
        // A deploy may delete the copy and leave the pin. After a rollback, the directory's manifest is likely the bad one.
        if manifest == SavedManifestText::Unknown
            && let Some(good) = versions.and_then(|it| it.manifest_before_rollback(stem, &sha256))
        {
            manifest = good;
        }
        Ok(ModuleBytesAndManifest { bytes, manifest })
    };

    let mut searched = Vec::new();
    if let Some(versions) = versions {
        match read_kept_by_prefix(versions, stem, hash_prefix) {
            Ok(Some(bytes)) => return with_manifest(bytes),
            Ok(None) => searched.push(format!("the versions kept in {}", versions.dir().display())),
            Err(error) => searched.push(format!(
                "the versions kept in {} ({error})",
                versions.dir().display()
            )),
        }
    }

    for path in [module_copy_path(dir, stem), file.to_owned()] {
        match read::whole_file(&path, bytes_max) {
            Ok(bytes) if sha256_of(&bytes).starts_with(hash_prefix) => return with_manifest(bytes),
            Ok(_) => searched.push(path.display().to_string()),
            Err(error) => searched.push(format!("{} ({error})", path.display())),
        }
    }

    Err(format!(
        "it is pinned to {hash_prefix}, which is in none of: {}; pin it to an existing version, or unpin it",
        searched.join(", ")
    ))
}

/// The copy beside the pin, if its hash begins with `hash_prefix`.
pub fn read_pinned_copy(
    dir: &Path,
    stem: &str,
    hash_prefix: &str,
) -> Option<ModuleBytesAndManifest> {
    let bytes = read::whole_file(&module_copy_path(dir, stem), MODULE_BYTES_MAX).ok()?;
    let sha256 = sha256_of(&bytes);
    let manifest = read_manifest_copy(dir, stem, &sha256).ok()?;
    sha256
        .starts_with(hash_prefix)
        .then_some(ModuleBytesAndManifest { bytes, manifest })
}

/// The copy of the manifest, if it belongs to this module.
fn read_manifest_copy(dir: &Path, stem: &str, sha256: &str) -> Result<SavedManifestText, String> {
    let path = manifest_copy_path(dir, stem);
    let unreadable = |error: io::Error| format!("{} cannot be read: {error}", path.display());
    let text = match read::whole_file(&path, MANIFEST_BYTES_MAX + FILE_BYTES_MAX) {
        Ok(bytes) => {
            text::decode_text(&bytes).map_err(|message| unreadable(io::Error::other(message)))?
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(SavedManifestText::Unknown);
        }
        Err(error) => return Err(unreadable(error)),
    };

    let text = match text.strip_prefix(&manifest_header(sha256)) {
        Some(text) => text,
        // It belongs to another version, which was pinned before or is about to be.
        None if text.starts_with(MANIFEST_HEADER_PREFIX) => return Ok(SavedManifestText::Unknown),
        // It was written by hand.
        None => &text,
    };

    if text.is_empty() {
        Ok(SavedManifestText::None)
    } else {
        Ok(SavedManifestText::Text(text.to_owned()))
    }
}

/// The bytes of the kept module whose hash begins with `hash_prefix`. Fails if several match.
fn read_kept_by_prefix(
    versions: &HandlerVersionCache,
    stem: &str,
    hash_prefix: &str,
) -> Result<Option<Vec<u8>>, String> {
    let all = versions.list(stem).map_err(|error| error.to_string())?;
    let mut matching = all
        .iter()
        .filter(|version| version.sha256.starts_with(hash_prefix));
    let Some(first) = matching.next() else {
        return Ok(None);
    };
    if let Some(second) = matching.next() {
        return Err(format!(
            "{} and {} both begin with it",
            first.sha256, second.sha256
        ));
    }

    versions
        .read_module(stem, &first.sha256)
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_is_hex_digits_and_nothing_else() {
        let hash = sha256_of(b"module");
        assert_eq!(
            parse_hash_prefix(&format!(" {}\n", hash.to_uppercase())),
            Ok(hash.clone())
        );
        assert_eq!(parse_hash_prefix(&hash[..12]), Ok(hash[..12].to_owned()));
        for text in [
            "",
            "latest",
            &hash[..11],
            &format!("{hash}0"),
            "0123456789ag",
        ] {
            assert!(
                parse_hash_prefix(text)
                    .unwrap_err()
                    .to_string()
                    .contains("expected 12 to 64 hex digits"),
                "{text}"
            );
        }
        // It may be a link to a secret.
        let secret = parse_hash_prefix("hunter2-of-the-root-user")
            .unwrap_err()
            .to_string();
        assert!(
            secret.contains("got 24 bytes") && !secret.contains("hunter2"),
            "{secret}"
        );
    }

    #[test]
    fn a_pin_and_its_copy_come_and_go_together() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        assert_eq!(read(dir, "a.b"), None);
        let version = |bytes: &[u8], manifest| ModuleBytesAndManifest {
            bytes: bytes.to_vec(),
            manifest,
        };
        let text = || SavedManifestText::Text("timeout = '1s'\n".to_owned());
        write(dir, "a.b", &version(b"one", SavedManifestText::None)).unwrap();
        write(dir, "a.b", &version(b"two", text())).unwrap();
        let hash = sha256_of(b"two");
        assert_eq!(read(dir, "a.b").unwrap().hash_prefix, Ok(hash.clone()));
        assert_eq!(fs::read(module_copy_path(dir, "a.b")).unwrap(), b"two");
        assert_eq!(
            fs::read_dir(dir).unwrap().count(),
            3,
            "nothing else is left"
        );
        let file = dir.join("a.b.wasm");

        assert_eq!(
            find_version(&file, &hash[..12], None, 10),
            Ok(version(b"two", text()))
        );
        let none = find_version(&file, &sha256_of(b"one"), None, 10).unwrap_err();
        assert!(
            none.contains(".a.b.pinned.wasm") && none.contains("unpin it"),
            "{none}"
        );
        fs::write(&file, b"one").unwrap();
        // The manifest belongs to another version.
        assert_eq!(
            find_version(&file, &sha256_of(b"one"), None, 10),
            Ok(version(b"one", SavedManifestText::Unknown))
        );
        assert!(
            find_version(&file, &sha256_of(b"one"), None, 2)
                .unwrap_err()
                .contains("too large")
        );

        assert!(remove(dir, "a.b").unwrap());
        assert!(!remove(dir, "a.b").unwrap());
        assert_eq!(fs::read_dir(dir).unwrap().count(), 1);
    }

    #[test]
    fn unreadable_pin_file_is_a_pin_with_an_error() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("k.pin"), [0xff; 12]).unwrap();
        assert!(
            read(dir.path(), "k")
                .unwrap()
                .hash_prefix
                .unwrap_err()
                .contains("cannot be read")
        );
        fs::create_dir(dir.path().join("d.pin")).unwrap();
        assert!(read(dir.path(), "d").unwrap().hash_prefix.is_err());

        // A FIFO without a writer: a blocking read would wait forever.
        let pipe = dir.path().join("p.pin");
        assert!(
            std::process::Command::new("mkfifo")
                .arg(&pipe)
                .status()
                .unwrap()
                .success()
        );
        let refusal = read(dir.path(), "p").unwrap().hash_prefix.unwrap_err();
        assert!(refusal.contains("expected a regular file"), "{refusal}");
        assert!(
            read::whole_file(&pipe, 10)
                .unwrap_err()
                .to_string()
                .contains("expected a regular file")
        );
    }
}
