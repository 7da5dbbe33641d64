//! `handler test`: runs test cases on a module with its real limits.

mod bless;
mod case;
mod compare;

use std::path::{Path, PathBuf};

use case::Case;
use clap::Args;
use compare::{Difference, differences};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::Context;
use hourhand_commands::local::databases::{DatabaseArgs, RealDatabases};
use hourhand_commands::local::load::{Artifact, LoadedHandlers};
use hourhand_commands::local::project::{BuildError, BuildStop, Project, WHAT_IS_ONE};
use hourhand_commands::local::report;
use hourhand_commands::local::trial::{self, Trial};
use hourhand_commands::print::output::{Out, note, plain};
use hourhand_commands::print::table::Table;
use serde_json::{Value, json};

/// Flags of `handler test`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 all cases passed, 1 a case or the build failed, 2 wrong use, or a case cannot be read."
)]
pub struct TestArgs {
    /// Directory of a project, which is built first, or a module [default: the working directory]
    path: Option<PathBuf>,
    /// Directory of the cases [default: fixtures in the project, or beside the module]
    #[arg(long, value_name = "DIR")]
    fixtures: Option<PathBuf>,
    /// Run only cases whose names contain this text
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Write the results into the cases as expected results
    #[arg(long)]
    bless: bool,
    #[command(flatten)]
    databases: DatabaseArgs,
}

/// The default directory of the cases.
const FIXTURES: &str = "fixtures";

/// A finished case.
struct Ran {
    case: Case,
    trial: Trial,
    differences: Vec<Difference>,
    blessed: bool,
}

/// Runs `handler test`.
pub(super) async fn run(context: &mut Context, args: &TestArgs) -> Result<ExitCode, ActionError> {
    let path = args.path.clone().unwrap_or_else(|| PathBuf::from("."));
    let databases = args.databases.read(context, &path)?;
    // Reads the cases first, as a build may take minutes.
    let cases = read_cases(&fixtures(&path, args), args.only.as_deref())?;
    let artifacts = artifacts(&path)?;
    let loaded = LoadedHandlers::load(context, &artifacts).await?;
    databases.check(&loaded).await?;
    let mut all = Vec::new();
    for case in cases {
        all.push(run_case(&loaded, &databases, case, args.bless).await?);
    }
    if context.out.json() {
        context.out.value(&answer(&all));
    } else {
        show(&mut context.out, &all);
    }
    Ok(if all.iter().all(Ran::passed) {
        ExitCode::Done
    } else {
        ExitCode::Failed
    })
}

fn fixtures(path: &Path, args: &TestArgs) -> PathBuf {
    let beside = if path.is_dir() {
        path
    } else {
        path.parent().unwrap_or(Path::new(""))
    };
    let beside = if beside == Path::new(".") {
        Path::new("")
    } else {
        beside
    };
    args.fixtures
        .clone()
        .unwrap_or_else(|| beside.join(FIXTURES))
}

/// Reads all cases in the directory, by name, and reports all their problems together.
fn read_cases(folder: &Path, only: Option<&str>) -> Result<Vec<Case>, ActionError> {
    let shown = folder.display();
    let entries = std::fs::read_dir(folder).map_err(|error| {
        ActionError::usage(format!(
            "cannot read the cases in {shown}: {error}: --fixtures names another directory"
        ))
    })?;
    let mut files: Vec<PathBuf> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|file| {
            file.extension()
                .is_some_and(|extension| extension == "toml")
                && !file.is_dir()
        })
        // Skips hidden files: editors lock a file with a hidden link beside it.
        .filter(|file| {
            !file
                .file_name()
                .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
        })
        .filter(|file| {
            only.is_none_or(|part| {
                file.file_stem()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .contains(part)
            })
        })
        .collect();
    files.sort();
    if files.is_empty() {
        let which = only
            .map(|part| format!(" whose name contains {part:?}"))
            .unwrap_or_default();
        return Err(ActionError::usage(format!(
            "no case (*.toml){which} in {shown}"
        )));
    }
    let (cases, problems): (Vec<_>, Vec<_>) = files
        .iter()
        .map(|file| Case::read(file))
        .partition(Result::is_ok);
    let problems: Vec<String> = problems.into_iter().filter_map(Result::err).collect();
    if !problems.is_empty() {
        return Err(ActionError::usage(problems.join("\n")));
    }
    Ok(cases.into_iter().filter_map(Result::ok).collect())
}

/// The modules to test: the file itself, or the modules of a project after its build.
fn artifacts(path: &Path) -> Result<Vec<Artifact>, ActionError> {
    if path.is_file() {
        let folder = path.parent().unwrap_or(Path::new(""));
        return Ok(vec![Artifact::with_manifest_in(path.to_owned(), folder)]);
    }
    let Some(project) = Project::find(path) else {
        return Err(ActionError::usage(format!(
            "{}: expected a module, or {WHAT_IS_ONE}",
            path.display()
        )));
    };
    project
        .build(&BuildStop::default())
        .map_err(|error| match error {
            BuildError::NoTool { .. } | BuildError::NoModule(_) => {
                ActionError::usage(error.to_string())
            }
            BuildError::Failed { .. } | BuildError::NotInstalled(_) | BuildError::Stopped => {
                ActionError::failed(error.to_string())
            }
        })
}

async fn run_case(
    loaded: &LoadedHandlers,
    databases: &RealDatabases,
    case: Case,
    bless: bool,
) -> Result<Ran, ActionError> {
    let wrong = |message: String| ActionError::usage(format!("{}: {message}", case.file.display()));
    let handler = &loaded
        .handler(case.kind.as_ref())
        .map_err(|message| wrong(format!("kind: {message}")))?;
    case.job.validate(&handler.kind).map_err(wrong)?;
    let trial = trial::run(&loaded.sandbox, handler, case.job.clone(), databases)
        .await
        .map_err(wrong)?;
    for warning in trial
        .log
        .lines()
        .filter_map(|line| line.strip_prefix("WARN mock: "))
    {
        note(&plain(&format!("warning: {}: {warning}", case.name)));
    }
    let mut differences = match &case.expect {
        Some(expect) => differences(expect, &trial),
        None => vec![Difference {
            what: "expect",
            expected: "a table [expect] in the case: write one, or use --bless".to_owned(),
            got: report::outcome_words(&trial.outcome),
        }],
    };
    let blessed = bless && !differences.is_empty();
    if blessed {
        let text = bless::blessed(&case, &trial).map_err(wrong)?;
        std::fs::write(&case.file, text)
            .map_err(|error| wrong(format!("cannot be written: {error}")))?;
        differences.clear();
    }
    Ok(Ran {
        case,
        trial,
        differences,
        blessed,
    })
}

impl Ran {
    fn passed(&self) -> bool {
        self.differences.is_empty()
    }

    fn word(&self) -> &'static str {
        match (self.blessed, self.passed()) {
            (true, _) => "blessed",
            (false, true) => "passed",
            (false, false) => "FAILED",
        }
    }
}

fn show(out: &mut Out, all: &[Ran]) {
    let mut table = Table::new(&["case", "", "outcome", "time", "memory"]);
    for ran in all {
        let (time, memory) = report::cost(&ran.trial);
        table.row([
            ran.case.name.as_str(),
            ran.word(),
            ran.trial.outcome.as_str(),
            &time,
            &memory,
        ]);
    }
    table.print(out, "no cases");
    for ran in all.iter().filter(|ran| !ran.passed()) {
        out.line("");
        out.line(&format!(
            "{} ({})",
            plain(&ran.case.name),
            plain(&ran.case.file.display().to_string())
        ));
        for difference in &ran.differences {
            out.line(&format!(
                "  {:10} expected {}",
                difference.what,
                plain(&difference.expected)
            ));
            out.line(&format!("  {:10} got      {}", "", plain(&difference.got)));
        }
        for line in ran.trial.log.lines() {
            out.line(&format!("  {:10} {}", "log", plain(line)));
        }
    }
    let failed = all.iter().filter(|ran| !ran.passed()).count();
    let blessed = all.iter().filter(|ran| ran.blessed).count();
    let passed = all.len() - failed - blessed;
    // Flushes stdout first, so that a terminal shows the summary last.
    out.flush();
    let blessed = if blessed > 0 {
        format!(", {blessed} blessed")
    } else {
        String::new()
    };
    note(&format!("{passed} passed, {failed} failed{blessed}"));
}

fn answer(all: &[Ran]) -> Value {
    let cases: Vec<Value> = all
        .iter()
        .map(|ran| {
            json!({
                "name": ran.case.name,
                "file": ran.case.file.display().to_string(),
                "passed": ran.passed(),
                "blessed": ran.blessed,
                "differences": ran.differences,
                "run": report::value(&ran.trial),
            })
        })
        .collect();
    let failed = all.iter().filter(|ran| !ran.passed()).count();
    let blessed = all.iter().filter(|ran| ran.blessed).count();
    json!({ "passed": all.len() - failed, "failed": failed, "blessed": blessed, "cases": cases })
}
