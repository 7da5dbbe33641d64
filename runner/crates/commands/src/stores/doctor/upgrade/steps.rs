//! The upgrade steps of version 0.7, by their numbers in CHANGELOG.md, and what each applies to.

use std::collections::BTreeSet;

use hourhand_handlers::Handler;
use hourhand_sql::{DatabaseAccess, DatabaseSettings, SqlDialect};
use hourhand_store::{DoctorFinding, FindingSeverity};

use super::CHECK;
use super::installation::{Installation, InstalledDatabase};

/// The steps that concern, wholly or in part, what the doctor can't see.
const OTHER_STEPS: &str = "steps 2, 4, 5, 10, 11, 13 and 16 to 25";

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
        let message = format!("{}: {}", step.change, step.subjects.join(", "));
        findings.push(warning(format!("step {}", step.number), message, step.fix));
    }

    findings.push(warning(
        OTHER_STEPS.to_owned(),
        "the doctor can't see your programs, scripts and builds, or what your handlers do".to_owned(),
        "read these steps of version 0.7.0 in the changelog, and those of earlier versions if yours is older than 0.6",
    ));
    findings
}

fn warning(place: String, message: String, fix: &str) -> DoctorFinding {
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
    let failed = |checks: &[&str]| {
        let found = checks
            .iter()
            .filter(|check| installation.failed_checks.contains(check));
        found.map(ToString::to_string).collect()
    };
    let default_grace = installation.has_default_grace.then(|| "grace".to_owned());

    vec![
        Step {
            number: 1,
            subjects: vec!["all runners and commands".to_owned()],
            change: "the earlier version can't use the store after its migration",
            fix: "stop all runners, and back up the store. Check their retention, which will apply to the stored jobs too",
        },
        Step {
            number: 6,
            subjects: failed(&["eviction", "persistence", "aof-replay", "dropped-writes"]),
            change: "a Redis that can lose jobs is an urgent problem, and these checks have found that",
            fix: "follow their fixes, or set accept_lossy_redis = \"on\" for jobs that you can afford to lose",
        },
        Step {
            number: 15,
            subjects: Vec::from_iter(default_grace),
            change: "the default of this setting rises to 35 s",
            fix: "if you have your own unit, container or pod, give a stopping runner 55 seconds",
        },
        Step {
            number: 17,
            subjects: installation
                .tokens_without_kinds
                .iter()
                .map(ToString::to_string)
                .collect(),
            change: "these tokens are bound to queues, but can run every handler",
            fix: "replace them with tokens that have --kinds too",
        },
        Step {
            number: 18,
            subjects: failed(&["access"]),
            change: "the Redis user needs the keys NAMESPACE:keyed:*, and this check has found a missing permission",
            fix: "follow its fix",
        },
        Step {
            number: 20,
            subjects: installation
                .ambiguous_schedules
                .iter()
                .map(ToString::to_string)
                .collect(),
            change: "these schedules keep firing, but a deploy or `cron add` refuses their expressions",
            fix: "`hourhand cron show` has the remedy for each",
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
            change: "jobs with an ordering key become dead letters if they would bypass [fleet.key], which these kinds have",
            fix: "if their jobs have ordering keys, remove those or `from` first",
        },
        Step {
            number: 4,
            subjects: kinds_where(&|handler| !handler.grants.sql.is_empty()),
            change: "mistakes with SQL values that gave a warning will fail the jobs of these kinds",
            fix: "search the logs of their completed jobs for WARN, and correct the mistakes",
        },
        Step {
            number: 4,
            subjects: kinds_where(&has_older_sdk),
            change: "these kinds have an earlier SDK, which can still change a value in silence",
            fix: "update your project's copy of the SDK, and rebuild them",
        },
        Step {
            number: 10,
            subjects: kinds_where(&|handler| {
                handler.max_attempts == 1 && may_have_effects(handler)
            }),
            change: "a stop or an outage after a request or a commit uses an attempt, and these kinds have only one",
            fix: "raise `attempts`, unless you prefer a dead letter to a repeat",
        },
        Step {
            number: 20,
            subjects: kinds_where(&|handler| {
                installation.serves_releases && handler.schedule.is_some()
            }),
            change: "the current release doesn't list the schedules of these kinds",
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
        change: "runners will refuse this file",
        fix: "correct it before the upgrade",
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
            change: "an outbox table will belong to one store, and these databases have one",
            fix: "remove `outbox` from all other deployments, and give all runners the same address for the store",
        },
        Step {
            number: 8,
            subjects: names_where(&|database| database.may_need_time_zone),
            change: "jobs can wait or fail if a server isn't in UTC, and these databases aren't, or can't be asked",
            fix: "set their `time_zone`, to \"UTC\" if their columns hold UTC",
        },
        Step {
            number: 9,
            subjects: names_where(&|database| database.dialect == Some(SqlDialect::Mysql)),
            change: "jobs will use the server's isolation level in these databases",
            fix: "check that the jobs suit it, or let them begin with `set session transaction isolation level read committed`",
        },
        Step {
            number: 14,
            subjects: names_where(&|database| {
                database.dialect != Some(SqlDialect::Sqlite)
                    && database.settings.idle_timeout != DatabaseSettings::IDLE_TIMEOUT_DEFAULT
            }),
            change: "`idle_timeout` will no longer end a running job's transaction in these databases",
            fix: "to bound locks, lower the handlers' `timeout`",
        },
    ]
}
