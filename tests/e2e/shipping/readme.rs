//! The README's quick start and the tutorial that follows it, typed as they stand, without a checkout.

use std::fs;

use super::newcomer::Newcomer;
use super::pages::blocks;
use super::tutorial_rust::{PAGE as TUTORIAL, REDIS_URL, follows_the_tutorial};
use super::tutorials::saves;
use hourhand_harness::paths;
use hourhand_harness::servers::redis_server::RedisServer;

/// A reader without Redis skips the file with the settings.
fn follows_the_quick_start(redis: Option<&RedisServer>) -> Newcomer {
    let mut reader = Newcomer::new();

    for block in blocks("README.md", Some("Quick start")) {
        let code = block.text();
        if block.language == "toml" {
            if let Some(redis) = redis {
                assert!(code.contains(REDIS_URL), "{code}");
                saves(&mut reader, &code.replace(REDIS_URL, &redis.url()));
            }
            continue;
        }

        reader.follows(&[block]);
        if code.starts_with("sed ") {
            reader.reads_in_the_log("another version serves", "hash");
        }
    }

    reader.types("hourhand handler rollback hello");
    reader.types("hourhand handler unpin hello");
    reader
}

fn has_embedded_store(reader: &Newcomer) -> bool {
    reader.home.path().join("hello/hourhand.db").exists()
}

/// One after the other, because both quick starts build `hello.wasm` in the directory that the tests' projects share.
#[test]
fn the_quick_start_on_both_stores_and_the_tutorial_do_what_they_show() {
    let reader = follows_the_quick_start(None);
    assert!(has_embedded_store(&reader));
    follows_the_tutorial(reader);

    let redis = RedisServer::start();
    assert!(!has_embedded_store(&follows_the_quick_start(Some(&redis))));
}

#[test]
fn the_first_screen_and_the_tutorial_show_the_handler_of_the_demo() {
    let source = paths::repository().join("guest-examples/pay_timeout/src/lib.rs");
    let source = fs::read_to_string(source).expect("the handler");
    let source = source.trim_end();

    assert_eq!(blocks("README.md", None)[0].text(), source);
    assert_eq!(
        blocks(TUTORIAL, None)[1].text(),
        format!("// src/lib.rs\n{source}")
    );
}
