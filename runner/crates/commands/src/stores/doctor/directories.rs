//! Checks that a runner with these settings can use its cache and state directories.

use std::io::ErrorKind;
use std::path::Path;

use hourhand_config::{HandlerDirs, LocalApiSettings};
use hourhand_store::{DoctorFinding, FindingSeverity};
use hourhand_util::private_dir;
use hourhand_web::api::LocalTokenFile;

use crate::context::CommandContext;

pub(super) const CHECKS: [&str; 2] = ["cache-dir", "state-dir"];
const CACHE_DIR_CHECK: &str = CHECKS[0];
const STATE_DIR_CHECK: &str = CHECKS[1];

/// Returns a warning for each unusable directory. A wrong setting gives none: the runner reports it.
pub(super) fn check_all(context: &CommandContext) -> Vec<DoctorFinding> {
    let mut findings = Vec::new();
    if let Ok(HandlerDirs {
        cache_dir: Some(cache_dir),
        ..
    }) = hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)
    {
        findings.extend(check_cache_dir(&cache_dir));
    }
    if let Ok(LocalApiSettings { state_dir, .. }) =
        hourhand_config::resolve_http(&context.layers, &context.machine)
    {
        findings.extend(check_state_dir(&state_dir));
    }
    findings
}

fn check_cache_dir(dir: &Path) -> Option<DoctorFinding> {
    let error = private_dir::check_creatable(dir).err()?;
    let message = format!(
        "a runner compiles all handlers at each start, and keeps no earlier versions: {error}"
    );
    Some(directory_warning(
        CACHE_DIR_CHECK,
        dir,
        message,
        "cache_dir",
    ))
}

fn check_state_dir(dir: &Path) -> Option<DoctorFinding> {
    let message = match (
        private_dir::nearest_writable_dir(dir),
        LocalTokenFile::new(dir).read(),
    ) {
        (Err(error), _) => {
            format!("a runner has no token for `hourhand api`, no locks and no spool: {error}")
        }
        // An error of the system only shows that the doctor is not the runner's user.
        (_, Err(error))
            if error.kind() == ErrorKind::PermissionDenied && error.raw_os_error().is_none() =>
        {
            format!("the token of `hourhand api` in api-token is refused: {error}")
        }
        _ => return None,
    };
    Some(directory_warning(
        STATE_DIR_CHECK,
        dir,
        message,
        "state_dir",
    ))
}

fn directory_warning(
    check: &'static str,
    dir: &Path,
    message: String,
    setting: &str,
) -> DoctorFinding {
    let fix = format!(
        "set {setting} to a directory that only the runner's user may write; in a pod, mount a volume there and set \
         private_volumes to on"
    );
    let place = dir.display().to_string();
    DoctorFinding {
        check,
        severity: FindingSeverity::Warning,
        place,
        message,
        fix: Some(fix),
        repaired: None,
    }
}
