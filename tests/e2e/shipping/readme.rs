//! The README's quick start and the tutorial that continues it, typed as they stand, without a checkout.

use std::fs;

use super::newcomer::Newcomer;
use super::pages::blocks;
use super::tutorial_rust::follows_the_tutorial;
use super::tutorials::saves;
use hourhand_harness::paths;
use hourhand_harness::servers::redis_server::RedisServer;

const REDIS_LINE: &str = r#"# store = "redis://127.0.0.1:6379""#;

/// `store_line` replaces the line that moves the jobs to Redis.
fn follows_the_quick_start(store_line: &str) -> Newcomer {
    let mut reader = Newcomer::new();
    let handler = blocks("README.md", None)[0].text();

    for block in blocks("README.md", Some("Quick start")) {
        let code = block.text();
        if block.language == "toml" {
            saves(&mut reader, &code.replace(REDIS_LINE, store_line));
            continue;
        }

        reader.follows(&[block]);
        if code.contains("handler new") {
            saves(&mut reader, &format!("// src/lib.rs\n{handler}"));
        } else if code.starts_with("sed ") {
            reader.reads_in_the_log("another version serves", "hash");
        }
    }

    reader.types("hourhand handler rollback pay_timeout");
    reader
}

fn has_embedded_store(reader: &Newcomer) -> bool {
    reader.home.path().join("pay_timeout/hourhand.db").exists()
}

/// One after the other, because all build `pay_timeout.wasm` in the directory that the tests' projects share.
#[test]
fn the_quick_start_on_both_stores_and_the_tutorial_do_what_they_show() {
    let reader = follows_the_quick_start(REDIS_LINE);
    assert!(has_embedded_store(&reader));
    follows_the_tutorial(reader);

    let redis = RedisServer::start();
    let store_line = format!("store = {:?}", redis.url());
    assert!(!has_embedded_store(&follows_the_quick_start(&store_line)));
}

#[test]
fn the_first_screen_shows_the_handler_of_the_demo() {
    let source = paths::repository().join("guest-examples/pay_timeout/src/lib.rs");
    let source = fs::read_to_string(source).expect("the handler");

    assert_eq!(blocks("README.md", None)[0].text(), source.trim_end());
}
