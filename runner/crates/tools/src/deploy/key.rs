//! The file with the private key that signs releases.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use hourhand_admin::operate::exit::{ActionError, flag_error};
use hourhand_commands::print::output::{StdoutPrinter, print_note};
use hourhand_handlers::release::DeployPrivateKey;
use serde_json::json;

/// The most that is read of a key's file, in bytes.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Runs `deploy key`: writes a new private key, and prints the public one.
pub(super) fn create(out: &mut StdoutPrinter, path: &Path) -> Result<(), ActionError> {
    let pem = DeployPrivateKey::generate().map_err(ActionError::failed)?;
    let private_key = DeployPrivateKey::from_pem(&pem).map_err(ActionError::failed)?;
    let public_key = private_key.public().to_string();

    let file_name = path.display().to_string();
    let write_error = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            ActionError::conflict(format!("{file_name} exists: name a new file"))
        }
        _ => ActionError::failed(format!("cannot write {file_name}: {error}")),
    };
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(write_error)?;

    let written = file
        .write_all(pem.as_bytes())
        .and_then(|()| file.sync_all());
    if let Err(error) = written {
        let _ = fs::remove_file(path);
        return Err(write_error(error));
    }

    print_note(&format!(
        "{file_name} has the private key, for --sign. Add the public key to deploy_keys of each runner"
    ));
    out.json_or_text(
        &json!({"file": file_name, "public_key": public_key}),
        &public_key,
    );
    Ok(())
}

/// Reads the key of `--sign`. No error has the path: a script may have put the key itself there.
pub(super) fn read(path: &Path) -> Result<DeployPrivateKey, ActionError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| {
        flag_error(
            "--sign",
            format!("expected a file with a key, and cannot read it: {error}"),
        )
    })?;

    DeployPrivateKey::from_pem(&String::from_utf8_lossy(&bytes))
        .map_err(|reason| flag_error("--sign", reason))
}
