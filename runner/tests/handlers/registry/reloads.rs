//! Replaced versions leave nothing behind but the slots of the pool, however many there were.

use std::sync::Arc;

use hourhand_core::outcome::SandboxOutcome;
use hourhand_sandbox::{JobLog, Sandbox, SandboxConfig, StopSignal};

use crate::own_process::in_its_own_process;
use hourhand_test_guests::*;

/// Mappings that hold machine code: one for each module that is loaded, and the process's own.
fn code_mappings() -> usize {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    maps.lines().filter(|line| line.contains(" r-xp ")).count()
}

#[test]
fn the_code_of_a_replaced_version_goes_with_it() {
    // Its mappings are counted.
    in_its_own_process(
        "registry::reloads::the_code_of_a_replaced_version_goes_with_it",
        replace_sixty_times,
    );
}

fn replace_sixty_times() {
    in_a_guest_runtime(async {
        let sandbox = Sandbox::new(SandboxConfig {
            concurrency: 8,
            ..SandboxConfig::default()
        })
        .unwrap();
        let mut serving = None;
        let mut before = 0;
        for version in 0..60 {
            let text = format!("version {version:02}");
            let module = guest(ok(TEXT, text.len() as i32)).text(&text).build();
            let module = sandbox.load("k", &module).unwrap();
            // The old one goes when the new one serves.
            serving.replace(module.clone());
            let run = {
                let sandbox = Arc::clone(&sandbox);
                let log = Arc::new(JobLog::new(10));
                async move {
                    sandbox
                        .run(&module, job("x"), &limits(60_000), StopSignal::new(), log)
                        .await
                }
            };
            assert_eq!(
                tokio::spawn(run).await.unwrap().outcome,
                SandboxOutcome::Completed(text.into())
            );
            if version == 9 {
                before = code_mappings();
            }
        }
        let after = code_mappings();
        assert!(
            after <= before + 2,
            "{before} mappings of code after 10 versions, {after} after 60"
        );
        drop(serving);
    });
}
