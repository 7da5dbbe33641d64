//! The file with the key that signs sets.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use hourhand_admin::operate::exit::{ActionError, flag};
use hourhand_commands::print::output::{Out, note};
use hourhand_handlers::release::PrivateKey;
use serde_json::json;

/// The most that is read of a key's file, in bytes.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Runs `deploy key`: writes a new private key, and prints the public one.
pub(super) fn create(out: &mut Out, path: &Path) -> Result<(), ActionError> {
    let pem = PrivateKey::generate().map_err(ActionError::failed)?;
    let public = PrivateKey::from_pem(&pem)
        .map_err(ActionError::failed)?
        .public()
        .to_string();
    let shown = path.display().to_string();
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            ActionError::conflict(format!("{shown} exists: name a new file"))
        }
        _ => ActionError::failed(format!("cannot write {shown}: {error}")),
    };
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(failed)?;
    if let Err(error) = file
        .write_all(pem.as_bytes())
        .and_then(|()| file.sync_all())
    {
        let _ = fs::remove_file(path);
        return Err(failed(error));
    }
    note(&format!(
        "{shown} has the private key, for --sign. Add the public key to deploy_keys of each runner"
    ));
    out.answer(&json!({"file": shown, "public_key": public}), &public);
    Ok(())
}

/// Reads the key of `--sign`. No error has the path: a script may have put the key itself there.
pub(super) fn read(path: &Path) -> Result<PrivateKey, ActionError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| {
        flag(
            "--sign",
            &format!("expected a file with a key, and cannot read it: {error}"),
        )
    })?;
    PrivateKey::from_pem(&String::from_utf8_lossy(&bytes)).map_err(|why| flag("--sign", &why))
}
