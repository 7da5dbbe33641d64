//! The Redis store: the conformance suite, its scripts, and what it does when servers and connections fail.

mod access;
mod cluster;
mod copy_across;
mod corruption;
mod enqueue_ways;
mod faults;
mod heads;
mod internals;
mod late_repeats;
mod mixed_versions;
mod record;
mod scale;
mod short_ways;

use conformance::conformance;
use conformance::fixture::redis::RedisFixture;

conformance!(rules, super::RedisFixture);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it takes as long as it is told to: make soak"]
async fn soak() {
    conformance::model::soak::<RedisFixture>("redis").await;
}
