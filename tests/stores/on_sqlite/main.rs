//! The embedded store: the conformance suite, and what it does when programs, files, disks and clocks fail.
//!
//! Each test has its own directory. If it needs several processes, the others are this program again, in a role (see
//! `child`).

mod child;
mod clocks;
mod corruption;
mod crashes;
mod files;
mod full_disk;
mod log_size;
mod plans;
mod replaced;
mod sharing;
mod strangers;
mod subscriber;
mod support;
mod traces;
mod vacuum;
mod versions;

use conformance::conformance;
use conformance::fixtures::sqlite::SqliteFixture;

conformance!(rules, super::SqliteFixture);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it takes as long as it is told to: make soak"]
async fn soak() {
    conformance::model::soak::<SqliteFixture>("sqlite").await;
}
