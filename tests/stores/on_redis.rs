//! The conformance suite on Redis.

use conformance::conformance;
use conformance::fixtures::redis::RedisFixture;

conformance!(rules, super::RedisFixture);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it takes as long as it is told to: make soak"]
async fn soak() {
    conformance::model::soak::<RedisFixture>("redis").await;
}
