//! Checks that a runner with these settings can use its cache and state directories.

use std::io::ErrorKind;
use std::path::Path;

use hourhand_store::{Finding, Severity};
use hourhand_util::own_dir;
use hourhand_web::api::LocalToken;

use crate::context::Context;

pub(super) const CHECKS: [&str; 2] = ["cache-dir", "state-dir"];
const CACHE: &str = CHECKS[0];
const STATE: &str = CHECKS[1];

/// Returns a warning for each unusable directory. A wrong setting gives none: the runner reports it.
pub(super) fn look(context: &Context) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Ok((_, Some(cache_dir))) = hourhand_config::handlers(&context.layers, &context.machine) {
        findings.extend(of_cache(&cache_dir));
    }
    if let Ok((_, state_dir)) = hourhand_config::http(&context.layers, &context.machine) {
        findings.extend(of_state(&state_dir));
    }
    findings
}

fn of_cache(dir: &Path) -> Option<Finding> {
    let error = own_dir::foresee(dir).err()?;
    let message = format!(
        "a runner compiles all handlers at each start, and keeps no earlier versions: {error}"
    );
    Some(finding(CACHE, dir, message, "cache_dir"))
}

fn of_state(dir: &Path) -> Option<Finding> {
    let message = match (own_dir::writable_part(dir), LocalToken::new(dir).read()) {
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
    Some(finding(STATE, dir, message, "state_dir"))
}

fn finding(check: &'static str, dir: &Path, message: String, setting: &str) -> Finding {
    let fix = format!(
        "set {setting} to a directory that only the runner's user may write; in a pod, mount a volume there and set \
         private_volumes to on"
    );
    let place = dir.display().to_string();
    Finding {
        check,
        severity: Severity::Warning,
        place,
        message,
        fix: Some(fix),
        repaired: None,
    }
}
