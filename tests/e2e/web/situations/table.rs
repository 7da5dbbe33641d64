//! The situations: how each comes about, and what all five views must show for it.

use Alert::{Calm, Silent, Urgent};
use Phase::{
    Ailing, Busy, Emptied, Eventful, Frozen, Idle, Killed, Released, Stranded, Unattended,
};
use Step::{Command, Elsewhere, File, Handler, Jobs, Module, OldDeadLetter, Redis, Sql, Waves};

use super::outages::outages;
use super::redis_days::{restore_backup, use_memory};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::redis_server::RedisServer;

/// When a situation holds. Those of one phase live side by side, each in a queue of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// No runner is live, and no job is due.
    Unattended,
    /// No runner is live, and jobs are due.
    Stranded,
    /// Runners have come, and have nothing to do.
    Idle,
    Busy,
    /// A runner has crashed, and the application posts with a revoked token.
    Eventful,
    /// The runner serves a release.
    Released,
    /// Redis answers, but has a fault. Each of these situations has its own server.
    Ailing,
    /// Redis has restarted without its data.
    Emptied,
    /// Redis is gone.
    Killed,
    /// Redis keeps its connections, and answers nothing.
    Frozen,
}

/// Something that a developer or an operator does.
pub enum Step {
    /// A webhook handler for a kind, with more lines for its manifest. The payload of a job is the status that the
    /// application answers with, or `"hang"`.
    Handler(&'static str, &'static str),
    /// The same for the second runner, which has a single slot.
    Elsewhere(&'static str, &'static str),
    /// A file of the handlers directory.
    File(&'static str, &'static str),
    /// One of the example modules.
    Module(&'static str),
    /// The name of a database of the application, a colon, and a statement.
    Sql(&'static str),
    /// So many equal jobs.
    Jobs(usize, &'static str),
    /// So many equal jobs, again and again: the number of times, and the milliseconds between them.
    Waves(usize, &'static str, (u64, u64)),
    Command(&'static str),
    /// A change of the Redis server.
    Redis(fn(&mut RedisServer, &Hourhand)),
    /// A job of this kind that died an hour ago.
    OldDeadLetter(&'static str),
}

/// What the webhook gets for a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alert {
    Silent,
    Calm(&'static str),
    Urgent(&'static str),
}

/// A problem that all views must name.
#[derive(Debug, Clone)]
pub struct Wanted {
    pub state: &'static str,
    pub cause: &'static str,
    /// Its queue, else its kind, module, schedule or database; empty for the whole store.
    pub about: &'static str,
    /// One size, unless it changes with time.
    pub sizes: Vec<u64>,
    pub alert: Alert,
    /// Words that `stats` and `doctor` have in its detail or its next step.
    pub words: &'static str,
}

impl Wanted {
    pub fn saying(self, words: &'static str) -> Self {
        Self { words, ..self }
    }
}

pub struct Situation {
    pub name: &'static str,
    pub phase: Phase,
    pub steps: &'static [Step],
    /// None, if it is healthy.
    pub problems: Vec<Wanted>,
    /// What an operator does about it, and the problems after that.
    pub mend: &'static [Step],
    pub problems_after: Vec<Wanted>,
}

pub fn problem(what: &'static str, size: u64, alert: Alert) -> Wanted {
    let mut words = what.split(' ');
    let mut word = || words.next().unwrap_or_default();
    Wanted {
        state: word(),
        cause: word(),
        about: word(),
        sizes: vec![size],
        alert,
        words: "",
    }
}

pub fn row<const N: usize>(
    phase: Phase,
    name: &'static str,
    steps: &'static [Step],
    problems: [Wanted; N],
) -> Situation {
    Situation {
        name,
        phase,
        steps,
        problems: problems.to_vec(),
        mend: &[],
        problems_after: problems.into(),
    }
}

impl Situation {
    pub fn mended_by<const N: usize>(self, mend: &'static [Step], left: [Wanted; N]) -> Self {
        Self {
            mend,
            problems_after: left.into(),
            ..self
        }
    }
}

pub fn table() -> Vec<Situation> {
    own().into_iter().chain(outages()).collect()
}

#[rustfmt::skip]
fn own() -> Vec<Situation> {
    vec![
        // Late.
        row(Stranded, "no runner, and jobs are due",
            &[Handler("greet", ""), Jobs(3, r#"{"kind":"greet","payload":200}"#)],
            [problem("late no_runner greet", 3, Urgent("overdue"))]),
        row(Busy, "no handler",
            &[Jobs(4, r#"{"kind":"typo","payload":200}"#)],
            [problem("late no_handler typo", 4, Urgent("overdue"))])
            .mended_by(&[Handler("typo", "")], []),
        row(Busy, "full runners",
            &[Elsewhere("render", ""), Jobs(6, r#"{"kind":"render","payload":"hang"}"#)],
            [problem("late full_runners render", 5, Urgent("overdue"))]),
        row(Busy, "an unavailable database",
            &[File("report.toml", "allow.sql.gone = 'read'"), File("report.sql", "select 1;"), Jobs(2, r#"{"kind":"report"}"#)],
            [problem("late unavailable_database report", 2, Urgent("overdue")), problem("failing unavailable_database gone", 1, Calm("failing"))]),
        row(Busy, "an application that is down",
            &[File("invite.toml", "[webhook]\nrequire_outcome = false\nurl = 'http://127.0.0.1:1'\nsecret = 'app'"), Jobs(3, r#"{"kind":"invite"}"#)],
            // One job probes now and then.
            [Wanted { sizes: vec![2, 3], ..problem("late unavailable_origin invite", 3, Urgent("overdue")) },
             problem("failing unavailable_origin http://127.0.0.1:1", 1, Calm("failing"))]),
        row(Busy, "an outbox that no runner can read",
            &[Sql("blog: drop table hourhand_outbox")],
            [problem("late unavailable_database blog", 1, Urgent("outbox"))]),
        row(Busy, "a kind at its rate beside a late kind, in one queue",
            &[Handler("digest", "fleet.rate = '1/h'"), Jobs(21, r#"{"kind":"digest","queue":"mail","payload":200}"#),
              Handler("receipt", "concurrency = 1"), Jobs(4, r#"{"kind":"receipt","queue":"mail","payload":"hang","delay":"1s"}"#)],
            [problem("late limit mail", 3, Urgent("overdue")), problem("waiting rate mail", 20, Silent)]),

        // Waiting on purpose.
        row(Busy, "a backlog at a key's rate",
            &[Handler("notify", "fleet.key.rate = '1/h'"), Jobs(12, r#"{"kind":"notify","payload":200,"limit_key":"acme"}"#)],
            [problem("waiting key notify", 11, Silent)]),
        row(Busy, "a backlog at the fleet's concurrency",
            &[Handler("export", "fleet.concurrency = 2"), Jobs(10, r#"{"kind":"export","payload":"hang"}"#)],
            [problem("waiting fleet_limit export", 8, Silent)]),
        row(Busy, "the last job of a batch",
            &[Handler("part", ""), Jobs(2, r#"{"kind":"part","payload":"hang","batch":"b"}"#),
              Handler("total", ""), Jobs(1, r#"{"kind":"total","after_batch":"b"}"#)],
            [problem("waiting key total", 1, Silent)]),
        row(Busy, "a paused queue with due jobs",
            &[Handler("bill", ""), Command("queue pause bill"), Jobs(5, r#"{"kind":"bill","payload":200}"#)],
            [problem("waiting paused_queue bill", 5, Calm("overdue"))])
            .mended_by(&[Command("queue resume bill")], []),

        // Held for good.
        row(Busy, "200 jobs behind a dead letter that holds their key",
            &[Handler("post", "fleet.on_dead = 'hold'"), Jobs(1, r#"{"kind":"post","id":"first","payload":422,"ordering_key":"account-1"}"#),
              Jobs(200, r#"{"kind":"post","payload":"hang","ordering_key":"account-1"}"#)],
            [problem("held held_key post", 200, Urgent("held")), problem("failing dead_letters post", 1, Calm("dead_letters"))])
            .mended_by(&[Command("job delete first")], [problem("waiting key post", 199, Silent)]),
        row(Busy, "refused rows of an outbox",
            &[Sql("shop: insert into hourhand_outbox (job) values ('no JSON'), ('{}')")],
            [problem("held refused_rows shop", 2, Calm("outbox_refused"))])
            .mended_by(&[Command("outbox delete shop --all")], []),
        row(Unattended, "no runner, and jobs are due later",
            &[Handler("remind", ""), Jobs(2, r#"{"kind":"remind","delay":"1h"}"#)],
            [problem("held no_runner", 2, Calm("held"))]),
        row(Busy, "a mistyped kind that is due later, in a served queue",
            &[Jobs(3, r#"{"kind":"remnid","queue":"remind","delay":"1h"}"#)],
            [problem("held no_handler remind", 3, Calm("held")).saying("handler for remnid,")])
            .mended_by(&[Handler("remnid", "")], []),

        // Failing.
        // Failures count for one to two minutes. Only a slow machine gets to see the later waves, or a part of one.
        row(Busy, "15 of 16 payments fail",
            &[Handler("charge", "retry.base = '1h'"), Waves(1, r#"{"kind":"charge","payload":200}"#, (12, 50_000)),
              Waves(15, r#"{"kind":"charge","payload":503}"#, (12, 50_000))],
            [Wanted { sizes: (3..=180).collect(), ..problem("failing failing charge", 0, Calm("failing")).saying("--retrying --kind charge") }]),
        row(Ailing, "Redis uses 95 % of its memory", &[Redis(|redis, here| use_memory(redis, here, 95))],
            [problem("failing store_at_risk memory", 1, Calm("failing")).saying("maxmemory")]),

        // Broken.
        row(Busy, "a module that doesn't load, and has due jobs",
            &[File("scan.wasm", "no module"), Jobs(2, r#"{"kind":"scan"}"#)],
            [problem("broken broken_module scan", 1, Calm("broken")), problem("late no_handler scan", 2, Urgent("overdue"))]),
        row(Busy, "a rejected schedule",
            &[File("schedules.toml", "[nightly]\nkind = 'remind'\ncron = '{yearly}'\ntz = 'Europe/Berln'")],
            [problem("broken broken_schedule nightly", 1, Calm("broken"))])
            .mended_by(&[File("schedules.toml", "[nightly]\nkind = 'remind'\ncron = '{yearly}'\ntz = 'Europe/Berlin'")], []),
        row(Busy, "a schedule for a misspelt kind",
            &[Command("cron add yearly {yearly} reprot")],
            [problem("broken unserved_schedule yearly", 1, Calm("broken"))])
            .mended_by(&[Command("cron pause yearly")], []),
        row(Busy, "a handler that doesn't get its variable",
            &[File("echo.toml", "allow.env.REGION = { from = 'REGION' }"), Module("echo")],
            [problem("broken not_granted echo", 1, Calm("broken"))])
            .mended_by(&[File("echo.toml", "weight = 1")], []),
        row(Busy, "a handler that writes, under a ceiling of reading",
            &[File("purge.toml", "allow.sql.shop = 'write'"), File("purge.sql", "delete from hourhand_outbox;")],
            [problem("broken not_granted purge", 1, Calm("broken")).saying("[ceiling.allow] sql")]),
        row(Released, "a release calls a private host by its name, which the ceiling doesn't allow",
            &[File("call.toml", "[webhook]\nrequire_outcome = false\nurl = 'http://localhost:1'\nsecret = 'app'"), Command("deploy handlers")],
            [problem("broken not_granted call", 1, Calm("broken")).saying("[ceiling] private")]),

        // Known from events.
        row(Emptied, "Redis restarts empty", &[], [problem("failing data_lost store", 1, Urgent("data_lost"))]),
        row(Ailing, "an older backup is restored under a runner", &[Redis(restore_backup)],
            [problem("failing data_lost store", 1, Urgent("data_lost")).saying("enqueue the lost jobs again")]),
        row(Eventful, "one runner stops, and another is killed", &[], [problem("failing lost_runner", 1, Calm("failing"))]),
        row(Eventful, "the application's token is revoked", &[],
            [Wanted { sizes: (5..2_000).collect(), ..problem("failing refused_enqueues 401", 0, Urgent("failing")) }]),
        row(Eventful, "a hanging job blocks its schedule",
            &[Handler("poll", ""), File("schedules.toml", "[poll]\ncron = '* * * * * *'\noverlap = 'skip'")],
            [Wanted { sizes: (3..=100).collect(), ..problem("failing skipped_schedule poll", 0, Calm("failing")) }]),

        // Unknown.
        row(Killed, "Redis is killed under an open overview", &[], [problem("unknown unavailable_store", 1, Urgent("store"))]),
        row(Frozen, "Redis freezes under an open overview", &[], [problem("unknown unavailable_store", 1, Urgent("store"))]),

        // Healthy.
        row(Idle, "idle runners", &[], []),
        row(Idle, "an old dead letter", &[OldDeadLetter("legacy")], []),
        row(Busy, "jobs that are due later", &[Handler("expire", ""), Jobs(50, r#"{"kind":"expire","delay":"1h"}"#)], []),
        row(Busy, "a few expired jobs", &[Handler("ping", ""), Jobs(5, r#"{"kind":"ping","expires_in":"1ms"}"#)],
            [problem("waiting expired ping", 5, Silent)]),
        row(Busy, "a job that keeps snoozing",
            &[File("faults.toml", "kinds = ['snooze']"), Module("faults"), Jobs(1, r#"{"kind":"snooze","payload":{"ms":1000}}"#)],
            [problem("waiting snoozing snooze", 1, Silent)]),
    ]
}
