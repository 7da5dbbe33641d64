use std::path::Path;
use std::sync::LazyLock;

use hourhand_sandbox::{HandlerFileFormat, Sandbox, SandboxConfig};

use super::*;
use crate::canary::{Canary, CanaryRamp};
use crate::manifest::{RuntimeOperatorSettings, effective_settings_by_kind};
use crate::versions::version::LoadedHandlerVersion;
use crate::{CandidateHandler, ModuleOnCanaryTrial};

/// Any handler. The table names its copies by their `hash`.
static HANDLER: LazyLock<Handler> = LazyLock::new(|| {
    let config = SandboxConfig {
        concurrency: 1,
        ..SandboxConfig::default()
    };
    let sandbox = Sandbox::new(config).unwrap();
    let module = sandbox
        .load_as(HandlerFileFormat::Sql, "k", b"select 1;")
        .unwrap();
    let version = LoadedHandlerVersion::new(Arc::new(module), None, 0);

    let kinds = [Name::new("k").unwrap()];
    let effective =
        effective_settings_by_kind(&kinds, &[], None, &RuntimeOperatorSettings::default());
    let (kind, effective) = effective.unwrap().remove(0);
    Handler::new(&kind, Path::new("k.sql"), &version, effective)
});

/// source | canary | attempt | versions with steps | stage | expected
///
/// A running canary has a share of 100 % (`in`) or of 0 % (`out`). `none` is a candidate without a canary.
const TABLE: &str = "
    directory | -        | 1 |                  | new        | stable
    pin       | -        | 3 |                  | new        | stable
    release   | -        | 1 |                  | new        | stable
    directory | none     | 1 |                  | new        | stable
    directory | in       | 1 |                  | new        | candidate, trial, counts for the candidate
    release   | in       | 1 |                  | new        | candidate, trial, counts for the candidate
    promoted  | in       | 1 |                  | new        | candidate, trial, counts for the candidate
    directory | in       | 2 |                  | new        | stable, counts for the candidate
    directory | in       | 3 |                  | new        | stable
    directory | out      | 1 |                  | new        | stable, counts for the stable version
    release   | out      | 2 |                  | new        | stable, counts for the stable version
    release   | out      | 3 |                  | new        | stable
    directory | shadow   | 1 |                  | new        | stable, shadow
    release   | shadow   | 3 |                  | new        | stable, shadow
    directory | aborted  | 1 |                  | new        | stable
    release   | aborted  | 1 |                  | new        | stable
    directory | promoted | 1 |                  | new        | stable
    release   | promoted | 1 |                  | new        | candidate
    release   | promoted | 2 |                  | new        | candidate

    directory | -        | 1 | stable           | open       | stable
    directory | -        | 1 | earlier          | new        | stable
    directory | -        | 2 | earlier          | open       | earlier
    release   | -        | 1 | earlier          | open       | earlier
    directory | -        | 1 |                  | open       | NoVersionWithSteps
    directory | -        | 1 |                  | event      | stable
    directory | in       | 1 | stable candidate | open       | candidate, trial, counts for the candidate
    directory | in       | 2 | stable candidate | open       | stable, counts for the candidate
    directory | in       | 1 | stable           | new        | candidate, trial, counts for the candidate
    directory | in       | 1 | stable           | open       | stable
    directory | in       | 1 | earlier          | open       | earlier
    directory | in       | 1 |                  | open       | NoVersionWithSteps
    directory | shadow   | 1 | stable           | open       | stable, shadow
    directory | shadow   | 1 | earlier          | open       | earlier
    release   | promoted | 1 | stable           | open       | stable
    release   | promoted | 1 | candidate        | open       | candidate
";

#[test]
fn source_canary_attempt_and_steps_decide_the_version() {
    let id = JobId::new("order-7").unwrap();

    for row in TABLE.lines().filter(|row| !row.trim().is_empty()) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let [source, state, attempt, with_steps, stage, expected] = cells[..] else {
            panic!("{row}");
        };
        let versions = versions(source, state != "-", with_steps);
        let canaries = canaries(state);
        let role = match stage {
            "new" => JobWorkflowRole::New,
            "open" => JobWorkflowRole::OpenRun,
            _ => JobWorkflowRole::Event,
        };

        let chosen = route_by_canary(&versions, &canaries, &id, attempt.parse().unwrap());
        let routed = match route_by_steps(&versions, chosen, role) {
            Ok(route) => describe_route(&route, &canaries),
            Err(wait) => format!("{wait:?}"),
        };
        assert_eq!(routed, expected, "{row}");
    }
}

fn trial() -> ModuleOnCanaryTrial {
    ModuleOnCanaryTrial {
        module: "k".to_owned(),
        kinds: vec![HANDLER.kind.clone()],
        versions: CanaryVersions::from_modules("stable".to_owned(), "candidate".to_owned()),
        changes_sql: false,
        drops_steps: Vec::new(),
    }
}

fn versions(source: &str, has_candidate: bool, with_steps: &str) -> KindHandlerVersions {
    let handler = |name: &str| {
        Arc::new(Handler {
            hash: name.to_owned(),
            has_steps: with_steps.contains(name),
            ..HANDLER.clone()
        })
    };
    KindHandlerVersions {
        stable: handler("stable"),
        source: serde_json::from_value(source.into()).unwrap(),
        candidate: has_candidate.then(|| CandidateHandler {
            handler: handler("candidate"),
            trial: Arc::new(trial()),
        }),
        last_with_steps: with_steps.contains("earlier").then(|| handler("earlier")),
    }
}

fn canaries(state: &str) -> CanariesRecord {
    let mut canaries = CanariesRecord::default();
    let (state, percent) = match state {
        "-" | "none" => return canaries,
        "in" => (CanaryState::Running, 100),
        "out" => (CanaryState::Running, 0),
        other => (serde_json::from_value(other.into()).unwrap(), 100),
    };
    let canary = Canary::new(trial().versions, CanaryRamp::fixed(percent), 1_000, 1);
    canaries.begin(&trial().kinds, canary.with_state(state), "test");
    canaries
}

fn describe_route(route: &HandlerVersionRoute, canaries: &CanariesRecord) -> String {
    assert_eq!(route.stable.hash, "stable");

    let mut parts = vec![route.handler.hash.as_str()];
    if route.is_trial {
        parts.push("trial");
    }
    if let Some(counter) = &route.canary_counter {
        let of_candidate = canaries.kinds[&counter.kind].counter_name(CanarySide::Candidate);
        parts.push(if counter.name == of_candidate {
            "counts for the candidate"
        } else {
            "counts for the stable version"
        });
    }
    if let Some((_, shadow)) = &route.shadow {
        assert_eq!(shadow.hash, "candidate");
        parts.push("shadow");
    }
    parts.join(", ")
}
