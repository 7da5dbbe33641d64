//! The deployment that wrote the stores of the second release.

use std::fs;

use super::SECOND;
use crate::hourhand::Hourhand;
use crate::waiting::eventually;

/// The settings, the spool and the modules, with both versions of the canary `echo`.
pub fn deployment(store: &str) -> Hourhand {
    let here = SECOND.deployment(store);
    SECOND.copy("hourhand.toml", &here.dir.path().join("hourhand.toml"), &[]);

    // The candidate of the canary is the stable module with an empty custom section.
    let stable = fs::read(here.handlers().join("echo.wasm")).expect("a module");
    let candidate = [&stable[..], b"\0\x05\x04next"].concat();
    fs::write(here.handlers().join("echo.next.wasm"), candidate).expect("a file");
    here
}

/// Waits until a runner has both versions of `echo`.
pub fn wait_for_the_candidate(here: &Hourhand) {
    eventually("the runner loads the candidate", || {
        let canary = here.json(&["handler", "canary", "echo"]);
        (canary["runners_with_it"] == 1).then_some(())
    });
}
