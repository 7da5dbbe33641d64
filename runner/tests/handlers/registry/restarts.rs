//! After a restart, the same versions serve as before.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_handlers::{
    HandlerFileStatus, HandlerRegistry, HandlerRegistryConfig, HandlerVersionCache,
};

use crate::registry::directory::*;

/// A registry that keeps versions in this cache.
fn started(dir: &Path, cache: &Path) -> HandlerRegistry {
    let versions = Some(HandlerVersionCache::for_directory(cache, dir));
    HandlerRegistry::start(
        HandlerRegistryConfig {
            versions,
            ..HandlerRegistryConfig::new(dir.to_owned())
        },
        sandbox(),
    )
    .unwrap()
}

/// An old modification time, so that the file counts as complete.
fn put_old(dir: &Path, name: &str, bytes: &[u8]) {
    let staged = dir.join(".staged");
    fs::write(&staged, bytes).unwrap();
    let old = std::time::UNIX_EPOCH + Duration::from_secs(1_000);
    fs::File::open(&staged).unwrap().set_modified(old).unwrap();
    fs::rename(staged, dir.join(name)).unwrap();
}

/// Waits until the history names this version.
async fn noted(dir: &Path, cache: &Path, bytes: Option<&[u8]>) {
    let versions = HandlerVersionCache::for_directory(cache, dir);
    for _ in 0..3_000 {
        let last = versions
            .history("k")
            .unwrap()
            .newest_unless_removed()
            .map(|last| last.version.sha256.clone());
        if last == bytes.map(hash_of) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("it is not noted what serves");
}

#[tokio::test]
async fn the_last_good_version_serves_after_a_restart_and_not_once_its_module_was_removed() {
    let (dir, cache) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (dir, cache) = (dir.path(), cache.path());
    let good = version("good");
    let registry = started(dir, cache);
    put_old(dir, "k.wasm", &good);
    until_hash(&registry, "k", &good).await;
    noted(dir, cache, Some(&good)).await;
    drop(registry);
    let half = &good[..good.len() / 2];
    put_old(dir, "k.wasm", half);
    let registry = started(dir, cache);
    registry.wait_for_startup().await;
    assert_eq!(sha256_of(&registry.snapshot(), "k"), Some(hash_of(&good)));
    assert!(status_of(&registry.snapshot(), "k.wasm", HandlerFileStatus::Broken).is_some());
    drop(registry);
    // Removed while no runner watched.
    fs::remove_file(dir.join("k.wasm")).unwrap();
    let registry = started(dir, cache);
    registry.wait_for_startup().await;
    noted(dir, cache, None).await;
    put_old(dir, "k.wasm", half);
    until(&registry, |s| {
        status_of(s, "k.wasm", HandlerFileStatus::Broken).is_some()
    })
    .await;
    assert!(registry.snapshot().kinds.is_empty());
}

#[tokio::test]
async fn version_that_never_served_is_no_fallback_after_a_restart() {
    let (dir, cache) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (dir, cache) = (dir.path(), cache.path());
    put_old(dir, "k.toml", b"kinds = [\"other\", \"k\"]\ntimeout = 1");
    put_old(dir, "k.wasm", &version("one"));
    let registry = started(dir, cache);
    registry.wait_for_startup().await;
    assert!(registry.snapshot().kinds.is_empty());
    let versions = HandlerVersionCache::for_directory(cache, dir);
    assert_eq!(
        (
            versions.list("k").unwrap().len(),
            versions.history("k").unwrap().newest_unless_removed()
        ),
        (1, None)
    );
}

#[tokio::test]
async fn a_link_that_leads_to_a_bad_file_and_back_leaves_nothing_behind() {
    let (dir, releases) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (dir, releases) = (dir.path(), releases.path());
    let flip = |name: &str, to: &str| {
        symlink(releases.join(to), dir.join(".link")).unwrap();
        fs::rename(dir.join(".link"), dir.join(name)).unwrap();
    };
    let (one, two) = (version("one"), version("two"));
    put_old(releases, "one.wasm", &one);
    put_old(releases, "two.wasm", &two);
    put_old(releases, "good.toml", b"timeout = '7s'");
    fs::write(releases.join("bad.toml"), "timeout = ").unwrap();
    flip("k.toml", "good.toml");
    flip("k.wasm", "one.wasm");
    let registry = registry(dir);
    until_hash(&registry, "k", &one).await;
    flip("k.toml", "bad.toml");
    // The file is young: nothing is reported yet.
    tokio::time::sleep(Duration::from_millis(600)).await;
    flip("k.toml", "good.toml");
    flip("k.wasm", "two.wasm");
    until_hash(&registry, "k", &two).await;
    assert_eq!(
        registry.snapshot().kinds[&Name::new("k").unwrap()]
            .stable
            .limits
            .timeout_ms,
        7_000
    );
}

#[tokio::test]
async fn no_other_module_gets_a_kind_before_its_own_one_is_loaded() {
    let dir = tempfile::tempdir().unwrap();
    put_old(dir.path(), "a.toml", b"kinds = [\"z\"]");
    put_old(dir.path(), "a.wasm", &version("first by name"));
    put_old(dir.path(), "z.wasm", &version("called like the kind"));
    let registry = registry(dir.path());
    let mut generations = registry.subscribe();
    let z = Name::new("z").unwrap();
    loop {
        let snapshot = registry.snapshot();
        if let Some(handler) = snapshot.handler(&z) {
            assert!(handler.file.ends_with("z.wasm"), "{:?}", handler.file);
            return;
        }
        generations.changed().await.unwrap();
    }
}
