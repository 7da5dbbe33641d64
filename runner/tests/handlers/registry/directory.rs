//! Helpers for tests of a registry on a handlers directory.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_handlers::{
    HandlerFileStatus, HandlerRegistry, HandlerRegistryConfig, HandlerStatus, HandlersSnapshot,
    sha256_of as hash,
};
use hourhand_sandbox::{Sandbox, SandboxConfig};

use hourhand_test_guests::{TEXT, guest, ok};

/// Shared by all tests of this program: a pool for each would cost time.
pub(crate) fn sandbox() -> Arc<Sandbox> {
    static SANDBOX: OnceLock<Arc<Sandbox>> = OnceLock::new();
    let config = SandboxConfig {
        concurrency: 4,
        ..SandboxConfig::default()
    };
    Arc::clone(SANDBOX.get_or_init(|| Sandbox::new(config).expect("a sandbox")))
}

pub(crate) fn registry(dir: &Path) -> HandlerRegistry {
    HandlerRegistry::start(HandlerRegistryConfig::new(dir.to_owned()), sandbox())
        .expect("a registry")
}

/// A module whose code differs with `text`.
pub(crate) fn version(text: &str) -> Vec<u8> {
    guest(ok(TEXT, text.len() as i32)).text(text).build()
}

pub(crate) fn hash_of(bytes: &[u8]) -> String {
    hash(bytes)
}

/// The hash of the module that serves a kind.
pub(crate) fn sha256_of(snapshot: &HandlersSnapshot, kind: &str) -> Option<String> {
    snapshot
        .handler(&Name::new(kind).unwrap())
        .map(|handler| handler.sha256.clone())
}

/// The first snapshot that `wanted` accepts. The limit only ends a failed test.
pub(crate) async fn until(
    registry: &HandlerRegistry,
    wanted: impl Fn(&HandlersSnapshot) -> bool,
) -> Arc<HandlersSnapshot> {
    let mut generations = registry.subscribe();
    let search = async {
        loop {
            generations.borrow_and_update();
            let snapshot = registry.snapshot();
            if wanted(&snapshot) {
                return snapshot;
            }
            generations.changed().await.expect("the registry lives");
        }
    };
    match tokio::time::timeout(Duration::from_secs(60), search).await {
        Ok(snapshot) => snapshot,
        Err(_) => panic!("not reached; the last: {:#?}", registry.snapshot().files),
    }
}

/// Waits until these bytes serve the kind, and returns their hash.
pub(crate) async fn until_hash(registry: &HandlerRegistry, kind: &str, bytes: &[u8]) -> String {
    let wanted = hash(bytes);
    until(registry, |s| sha256_of(s, kind).as_ref() == Some(&wanted)).await;
    wanted
}

pub(crate) fn serves(kind: &str) -> impl Fn(&HandlersSnapshot) -> bool + '_ {
    move |snapshot| sha256_of(snapshot, kind).is_some()
}

pub(crate) fn status_of<'a>(
    snapshot: &'a HandlersSnapshot,
    file: &str,
    status: HandlerFileStatus,
) -> Option<&'a HandlerStatus> {
    snapshot
        .files
        .iter()
        .find(|s| s.status == status && s.file.ends_with(file))
}
