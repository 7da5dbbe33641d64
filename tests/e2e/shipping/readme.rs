//! The README's first job, typed as it stands.

use super::newcomer::Newcomer;
use super::pages::blocks;

#[test]
fn the_quick_start_does_what_it_shows() {
    let mut newcomer = Newcomer::with_the_source();
    newcomer.follows(&blocks("README.md", Some("Quick start")));
    let store = newcomer.home.path().join("target/shop/hourhand.db");
    assert!(store.is_file(), "the embedded store is where the page says");
    let shown = newcomer.types("hourhand handler test handlers/order_close.sql");
    assert!(shown.contains("unpaid  passed"), "{shown}");
}

#[test]
fn the_first_screens_show_the_handler_and_the_job_of_the_quick_start() {
    let quick_start = blocks("README.md", Some("Quick start"));
    let job = quick_start.last().expect("a block").transcript().remove(0);
    for page in ["README.md", "docs/index.md"] {
        let shown = blocks(page, None);
        Newcomer::new().follows(&shown[..1]);
        assert_eq!(shown[1].transcript()[0], job, "{page}");
    }
}
