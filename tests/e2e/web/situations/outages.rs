//! The situations that come from public reports about other job queues and schedulers.

use super::redis_days::{demote, evict, fail_to_save, use_memory};
use super::table::Alert::{Calm, Urgent};
use super::table::Phase::{Ailing, Busy};
use super::table::Step::{Handler, Jobs, Redis};
use super::table::{Situation, problem, row};

#[rustfmt::skip]
pub fn outages() -> Vec<Situation> {
    vec![
        // Sidekiq could not enqueue during a large import: https://github.com/alphagov/asset-manager/issues/461
        row(Ailing, "Redis is full", &[Redis(|redis, here| use_memory(redis, here, 200))],
            [problem("failing refusing_store store", 1, Urgent("failing")).saying("maxmemory")]),
        // Sidekiq lost jobs while it could reach only a replica: https://github.com/sidekiq/sidekiq/issues/2999
        row(Ailing, "the address of Redis leads to a replica", &[Redis(demote)],
            [problem("failing refusing_store store", 1, Urgent("failing")).saying("is a replica")]),
        // Bull could not fetch jobs: https://github.com/OptimalBits/bull/issues/540
        row(Ailing, "Redis can't save its snapshot", &[Redis(fail_to_save)],
            [problem("failing refusing_store store", 1, Urgent("failing")).saying("its disk")]),
        // Eviction was the suspected cause of lost Sidekiq jobs: https://github.com/openaustralia/morph/issues/1056
        row(Ailing, "Redis may evict jobs", &[Redis(evict)],
            [problem("failing store_at_risk eviction", 1, Urgent("failing")).saying("noeviction")]),

        // BullMQ's parent jobs waited forever for a failed child: https://github.com/taskforcesh/bullmq/issues/3362
        // Here the last job must not wait.
        row(Busy, "a job of a batch dies",
            &[Handler("child", ""), Jobs(1, r#"{"kind":"child","payload":422,"batch":"flow"}"#),
              Handler("parent", ""), Jobs(1, r#"{"kind":"parent","after_batch":"flow"}"#)],
            [problem("failing dead_letters child", 1, Calm("dead_letters"))]),
    ]
}
