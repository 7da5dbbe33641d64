//! The rules that only a new version must meet. A version that is already kept or released goes on serving without them.

use hourhand_sandbox::SqlScript;

use crate::manifest::Manifest;

const STRIPPED: &str = "the module's section hourhand.handlers was stripped, so it has lost its kinds and all settings in its code, such \
    as max_attempts, timeout, cron and steps. Deploy the module as it was built (strip = \"debuginfo\" in Cargo's profile is safe), or keep \
    the sections hourhand.handlers and component-type";
const NO_REQUIRE_OUTCOME: &str = "webhook: expected require_outcome, got none. Set it to true if your application answers with the \
    header Hourhand-Outcome, as Hourhand's receivers do: then only that header completes a job. Set it to false if the server \
    can't send the header: then any 2xx status completes a job, even that of a maintenance page";

/// Checks a version that has never served.
///
/// # Errors
/// Why it would lose or repeat work in silence.
pub(crate) fn check_new_version(
    is_stripped: bool,
    script: Option<&SqlScript>,
    manifest: Option<&Manifest>,
) -> Result<(), String> {
    if is_stripped {
        return Err(STRIPPED.to_owned());
    }

    if let Some(line) = script.and_then(SqlScript::unterminated_line) {
        return Err(format!(
            "line {line} of the .sql file: expected a semicolon after the last UPDATE or DELETE, because a file that is cut short would \
             change all rows: add it, or copy the file again"
        ));
    }

    if let Some(manifest) = manifest
        && let Some(webhook) = &manifest.webhook
        && webhook.requires_outcome.is_none()
    {
        return Err(format!("{}: {NO_REQUIRE_OUTCOME}", manifest.file));
    }
    Ok(())
}
