//! The upgrade steps of version 0.7, by their numbers in CHANGELOG.md, and what each applies to.

use std::collections::BTreeSet;

use hourhand_handlers::Handler;
use hourhand_sql::{DatabaseAccess, DatabaseSettings, SqlDialect};
use hourhand_store::{DoctorFinding, FindingSeverity};

use super::CHECK;
use super::installation::{Installation, InstalledDatabase};

/// The steps that concern, wholly or in part, what the doctor can't see.
const OTHER_STEPS: &str = "steps 2, 4, 5, 10 to 13 and 16 to 25";

struct Step {
    number: u32,
    /// What it applies to. Empty if it doesn't apply.
    subjects: Vec<String>,
    /// What changes for them.
    change: &'static str,
    fix: &'static str,
}

pub(super) fn findings(installation: &Installation) -> Vec<DoctorFinding> {
    let mut steps = store_steps(installation);
    steps.extend(handler_steps(installation));
    steps.extend(refused_file_steps(installation));
    steps.extend(database_steps(installation));
    steps.retain(|step| !step.subjects.is_empty());
    steps.sort_by_key(|step| step.number);

    let mut findings = Vec::new();
    for step in steps {
        let message = format!("{}: {}", step.subjects.join(", "), step.change);
        findings.push(warning(format!("step {}", step.number), message, step.fix));
    }

    findings.push(warning(
        OTHER_STEPS.to_owned(),
        "the doctor can't see your programs, scripts and builds, or what your handlers do".to_owned(),
        "read these steps of version 0.7.0 in the changelog, and those of earlier versions if yours is older than 0.6",
    ));
    findings
}

pub(super) fn warning(place: String, message: String, fix: &str) -> DoctorFinding {
    DoctorFinding {
        check: CHECK,
        severity: FindingSeverity::Warning,
        place,
        message,
        fix: Some(fix.to_owned()),
        repaired: None,
    }
}

fn store_steps(installation: &Installation) -> Vec<Step> {
    let default_grace = installation.has_default_grace.then(|| "grace".to_owned());

    vec![
        Step {
            number: 1,
            subjects: vec!["runners and commands".to_owned()],
            change: "those of the earlier version can't use the store after its migration",
            fix: "stop all runners, and back up the store. Check their retention, which will apply to the stored jobs too",
        },
        Step {
            number: 6,
            subjects: installation.lossy_redis_checks.clone(),
            change: "a Redis that can lose jobs will be an urgent problem",
            fix: "follow the fixes of these checks. For jobs that you can afford to lose, set HOURHAND_ACCEPT_LOSSY_REDIS=on instead",
        },
        Step {
            number: 15,
            subjects: Vec::from_iter(default_grace),
            change: "its default rises to 35 s",
            fix: "if you have your own unit, container or pod, give a stopping runner 55 seconds",
        },
        Step {
            number: 17,
            subjects: installation
                .tokens_without_kinds
                .iter()
                .map(ToString::to_string)
                .collect(),
            change: "a token that is bound only to queues can run every handler",
            fix: "replace each with one that has --kinds too",
        },
        Step {
            number: 20,
            subjects: installation
                .ambiguous_schedules
                .iter()
                .map(ToString::to_string)
                .collect(),
            change: "a stored schedule keeps firing, but a deploy or `cron add` will refuse its ambiguous expression",
            fix: "write the weekday's name instead of its number, and * instead of */1",
        },
    ]
}

fn handler_steps(installation: &Installation) -> Vec<Step> {
    let kinds_where = |applies: &dyn Fn(&Handler) -> bool| {
        let found = installation
            .handlers
            .handlers()
            .filter(|(_, handler)| applies(handler));
        found.map(|(kind, _)| kind.to_string()).collect()
    };

    vec![
        Step {
            number: 3,
            subjects: kinds_where(&|handler| handler.fleet.key_from.is_some()),
            change: "a job with an ordering key will become a dead letter if it would bypass [fleet.key]",
            fix: "if their jobs have ordering keys, remove those or `from` first",
        },
        Step {
            number: 4,
            subjects: kinds_where(&|handler| !handler.grants.sql.is_empty()),
            change: "mistakes with SQL values that gave a warning will fail the job",
            fix: "search the logs of their completed jobs for WARN, and correct the mistakes",
        },
        Step {
            number: 4,
            subjects: kinds_where(&has_older_sdk),
            change: "the earlier SDK can still change a value in silence",
            fix: "update your project's copy of the SDK, and rebuild them",
        },
        Step {
            number: 10,
            subjects: kinds_where(&|handler| {
                handler.max_attempts == 1 && may_have_effects(handler)
            }),
            change: "a stop or an outage after a request or a commit will use the job's only attempt",
            fix: "raise `attempts`, unless you prefer a dead letter to a repeat",
        },
        Step {
            number: 20,
            subjects: kinds_where(&|handler| {
                installation.serves_releases && handler.schedule.is_some()
            }),
            change: "the current release doesn't list their schedules",
            fix: "after the upgrade, deploy your unchanged directory once",
        },
    ]
}

/// SDKs before 0.6 don't record their version.
fn has_older_sdk(handler: &Handler) -> bool {
    let mut versions = handler
        .module
        .declared()
        .iter()
        .map(|it| it.sdk_version.as_deref());
    versions.any(|version| version.is_none_or(|version| version.starts_with("0.6.")))
}

fn may_have_effects(handler: &Handler) -> bool {
    let grants = &handler.grants;
    grants.webhook.is_some()
        || !grants.http.allow.is_empty()
        || grants
            .sql
            .iter()
            .any(|grant| grant.access == DatabaseAccess::Autocommit)
}

/// One step for each file, with its error.
fn refused_file_steps(installation: &Installation) -> Vec<Step> {
    // A file is listed once for each of its kinds.
    let mut errors = BTreeSet::new();
    for file in &installation.handlers.files {
        if let Some(error) = &file.error {
            errors.insert(format!("{}: {error}", file.file.display()));
        }
    }

    let to_step = |error| Step {
        number: 12,
        subjects: vec![error],
        change: "runners will refuse this handler",
        fix: "correct it, and run the doctor again, because further steps may apply to it",
    };
    errors.into_iter().map(to_step).collect()
}

fn database_steps(installation: &Installation) -> Vec<Step> {
    let names_where = |applies: &dyn Fn(&InstalledDatabase) -> bool| {
        let found = installation
            .databases
            .iter()
            .filter(|database| applies(database));
        found
            .map(|database| database.settings.name.to_string())
            .collect()
    };

    vec![
        Step {
            number: 7,
            subjects: names_where(&|database| database.settings.outbox.is_some()),
            change: "an outbox table will belong to one store, and its kinds will wait while it can't be read",
            fix: "remove `outbox` from all other deployments, give all runners the same address for the store, and check `hold`",
        },
        Step {
            number: 8,
            subjects: names_where(&|database| database.may_need_time_zone),
            change: "the server isn't known to be in UTC, so handlers' jobs can wait or fail",
            fix: "set `time_zone`, to \"UTC\" if the columns hold UTC",
        },
        Step {
            number: 9,
            subjects: names_where(&|database| database.dialect == Some(SqlDialect::Mysql)),
            change: "handlers will use the server's isolation level",
            fix: "check that the jobs suit it, or let them begin with `set session transaction isolation level read committed`",
        },
        Step {
            number: 14,
            subjects: names_where(&|database| {
                database.dialect != Some(SqlDialect::Sqlite)
                    && database.settings.idle_timeout != DatabaseSettings::IDLE_TIMEOUT_DEFAULT
            }),
            change: "`idle_timeout` will no longer end a running job's transaction",
            fix: "to bound locks, lower the handlers' `timeout`",
        },
    ]
}
