//! The situations that come from public reports about other job queues and schedulers.

use super::redis_days::{demote, evict, fail_to_save, use_memory};
use super::table::Alert::{Calm, Silent, Urgent};
use super::table::Phase::{Ailing, Busy, Uneven};
use super::table::Step::{Command, File, Handler, Jobs, Module, Redis, Sql};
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
            [problem("failing store_at_risk eviction", 1, Calm("failing")).saying("noeviction")]),

        // Celery's workers had the tasks' code, but not their new queue: https://github.com/mozilla/sumo/issues/1573
        row(Uneven, "jobs go to a new queue that no runner takes",
            &[Handler("email", ""), Jobs(80, r#"{"kind":"email","queue":"priority","payload":200}"#)],
            [problem("late no_handler priority", 80, Urgent("overdue")).saying("add priority to the setting `queues`")]),
        // Celery revoked the tasks of a backlog, and the application kept waiting: https://github.com/google/turbinia/issues/1539
        row(Busy, "all jobs of a backlog expire",
            &[Handler("analyse", ""), Jobs(30, r#"{"kind":"analyse","payload":200,"expires_in":"1ms"}"#)],
            [problem("failing expired analyse", 30, Calm("failing")).saying("more time")]),
        // One SQS message failed every 10 minutes, and blocked the others: https://github.com/RobotLocomotion/drake/issues/11192
        row(Busy, "the first job of an ordering key waits for a long retry",
            &[Handler("parse", "retry.base = '1h'"), Jobs(9, r#"{"kind":"parse","payload":200}"#),
              Jobs(1, r#"{"kind":"parse","id":"head","payload":500,"ordering_key":"builds"}"#),
              Jobs(4, r#"{"kind":"parse","payload":200,"ordering_key":"builds"}"#)],
            [problem("failing retrying parse", 1, Calm("failing")).saying("job head has failed"), problem("waiting key parse", 4, Silent)])
            .mended_by(&[Command("job delete head")], []),
        // The calls of a cron service got status 301, so the task never ran: https://github.com/uccser/codewof/issues/249
        row(Busy, "the application redirects the call of a rare job",
            &[Handler("backdate", "retry.base = '1h'"), Jobs(1, r#"{"kind":"backdate","payload":301}"#)],
            [problem("failing retrying backdate", 1, Calm("failing")).saying("--retrying --kind backdate")]),
        // BullMQ's parent jobs waited forever for a failed child: https://github.com/taskforcesh/bullmq/issues/3362
        // Here the last job must not wait.
        row(Busy, "a job of a batch dies",
            &[Handler("child", ""), Jobs(1, r#"{"kind":"child","payload":422,"batch":"flow"}"#),
              Handler("parent", ""), Jobs(1, r#"{"kind":"parent","after_batch":"flow"}"#)],
            [problem("failing dead_letters child", 1, Calm("dead_letters"))]),
        // One job got each Sidekiq process killed, again and again: https://github.com/sidekiq/sidekiq/issues/5300
        row(Busy, "a job takes all memory",
            &[File("grow.toml", "memory = '8MiB'"), Module("grow"), Jobs(1, r#"{"kind":"grow","payload":{"mib":4096},"max_attempts":1}"#)],
            [problem("failing dead_letters grow", 1, Calm("dead_letters"))]),
        // Endless loops took all slots of an Oban queue: https://github.com/oban-bg/oban/issues/712
        row(Busy, "a job loops forever",
            &[File("spin.toml", "timeout = '50ms'"), Module("spin"), Jobs(1, r#"{"kind":"spin","max_attempts":1}"#)],
            [problem("failing dead_letters spin", 1, Calm("dead_letters"))]),
        // A worker used a column that its migration had dropped: https://github.com/thedotmack/claude-mem/issues/2318
        row(Busy, "a migration drops a column that a handler uses",
            &[Sql("shop: create table notes (id, tries); alter table notes drop column tries"),
              File("recount.toml", "allow.sql.shop = 'read'\nretry.base = '1h'"), File("recount.sql", "select tries from notes;"),
              Jobs(1, r#"{"kind":"recount"}"#)],
            [problem("failing retrying recount", 1, Calm("failing"))]),
    ]
}
