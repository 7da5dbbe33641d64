//! `handler test`: runs test cases on a module with its real limits.

mod bless;
mod case;
mod compare;

use std::path::{Path, PathBuf};

use case::HandlerTestCase;
use clap::Args;
use compare::{ExpectationMismatch, find_mismatches};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::local::cargo::{BuildPurpose, CargoPackage, CargoWorkspace};
use hourhand_commands::local::databases::{RealDatabases, TrialDatabaseArgs};
use hourhand_commands::local::load::LoadedHandlers;
use hourhand_commands::local::modules::{build_or_find, enclosing_project};
use hourhand_commands::local::project::HandlerProject;
use hourhand_commands::local::report;
use hourhand_commands::local::trial::{self, LocalTrialResult};
use hourhand_commands::print::output::{StdoutPrinter, escape_line, print_note};
use hourhand_commands::print::table::TextTable;
use serde_json::{Value, json};

/// Flags of `handler test`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 all cases passed, 1 a case or the build failed, 2 wrong use, or a case cannot be read."
)]
pub struct TestHandlerArgs {
    /// Directory of a project, which is built first, or a module [default: the working directory]
    path: Option<PathBuf>,
    /// Directory of the cases [default: fixtures in the project or in each of its crates, or beside the module]
    #[arg(long, value_name = "DIR")]
    fixtures: Option<PathBuf>,
    /// Run only cases whose names contain this text
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Write the results into the cases as expected results
    #[arg(long)]
    bless: bool,
    /// Build Rust handlers exactly as `handler build` ships them [default: an incremental build, with files and lines in call stacks]
    #[arg(long)]
    release: bool,
    #[command(flatten)]
    databases: TrialDatabaseArgs,
}

/// The default directory of the cases.
const DEFAULT_FIXTURES_DIR: &str = "fixtures";

/// Cases, and the crate whose modules they test. Without a crate, they test all modules.
struct Suite<'a> {
    package: Option<&'a CargoPackage>,
    cases: Vec<HandlerTestCase>,
}

/// A finished case.
struct TestCaseResult {
    case: HandlerTestCase,
    trial: LocalTrialResult,
    mismatches: Vec<ExpectationMismatch>,
    /// Whether `--bless` has rewritten the case's expectations.
    blessed: bool,
}

/// Runs `handler test`.
pub(super) async fn run(
    context: &mut CommandContext,
    args: &TestHandlerArgs,
) -> Result<ExitCode, ActionError> {
    let path = enclosing_project(args.path.as_deref().unwrap_or(Path::new(".")));
    let databases = args.databases.read(context, &path)?;

    // Reads the cases first, as a build may take minutes.
    let workspace = HandlerProject::find(&path).and_then(|project| project.cargo_workspace());
    let suites = read_suites(&path, workspace.as_ref(), args)?;
    let all_artifacts = build_or_find(&path, BuildPurpose::from_flag(args.release))?;

    let mut loaded_by_suite = Vec::new();
    for suite in &suites {
        let mut artifacts = all_artifacts.clone();
        if let Some(package) = suite.package {
            artifacts.retain(|artifact| package.builds(&artifact.module));
        }
        loaded_by_suite.push(LoadedHandlers::load(context, &artifacts).await?);
    }
    databases.check(&loaded_by_suite).await?;

    let mut results = Vec::new();
    for (suite, loaded) in suites.into_iter().zip(&loaded_by_suite) {
        for case in suite.cases {
            results.push(run_case(loaded, &databases, case, args.bless).await?);
        }
    }

    if context.out.is_json() {
        context.out.json_line(&results_json(&results));
    } else {
        print_results(&mut context.out, &results);
    }

    if results.iter().all(TestCaseResult::passed) {
        Ok(ExitCode::Done)
    } else {
        Ok(ExitCode::Failed)
    }
}

/// In an application's workspace, each crate of handlers has its own cases.
fn read_suites<'a>(
    path: &Path,
    workspace: Option<&'a CargoWorkspace>,
    args: &TestHandlerArgs,
) -> Result<Vec<Suite<'a>>, ActionError> {
    let only = args.only.as_deref();
    let crates = workspace
        .and_then(CargoWorkspace::handler_crates)
        .unwrap_or_default();

    let mut dirs = Vec::new();
    let mut suites = Vec::new();
    if crates.is_empty() || args.fixtures.is_some() {
        let dir = fixtures_dir(path, args);
        suites.push(Suite {
            package: None,
            cases: read_cases(&dir, only)?,
        });
        dirs.push(dir.display().to_string());
    } else {
        for package in crates {
            let dir = package.dir().join(DEFAULT_FIXTURES_DIR);
            if dir.exists() {
                suites.push(Suite {
                    package: Some(package),
                    cases: read_cases(&dir, only)?,
                });
            }
            dirs.push(dir.display().to_string());
        }
    }

    suites.retain(|suite| !suite.cases.is_empty());
    if suites.is_empty() {
        let name_filter = only
            .map(|part| format!(" whose name contains {part:?}"))
            .unwrap_or_default();
        return Err(ActionError::usage(format!(
            "no case (*.toml){name_filter} in {}",
            dirs.join(" or ")
        )));
    }
    Ok(suites)
}

/// The directory of the cases: that of `--fixtures`, or the default in the project or beside the
/// module.
fn fixtures_dir(path: &Path, args: &TestHandlerArgs) -> PathBuf {
    if let Some(dir) = &args.fixtures {
        return dir.clone();
    }

    let parent = if path.is_dir() {
        path
    } else {
        path.parent().unwrap_or(Path::new(""))
    };
    // Keeps a leading `./` out of messages.
    if parent == Path::new(".") {
        PathBuf::from(DEFAULT_FIXTURES_DIR)
    } else {
        parent.join(DEFAULT_FIXTURES_DIR)
    }
}

/// Reads all cases in the directory, by name, and reports all their problems together.
fn read_cases(dir: &Path, only: Option<&str>) -> Result<Vec<HandlerTestCase>, ActionError> {
    let dir_name = dir.display();
    let entries = std::fs::read_dir(dir).map_err(|error| {
        ActionError::usage(format!(
            "cannot read the cases in {dir_name}: {error}: --fixtures names another directory"
        ))
    })?;
    let mut files: Vec<PathBuf> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|file| is_selected_case(file, only))
        .collect();
    files.sort();

    let mut cases = Vec::new();
    let mut problems = Vec::new();
    for file in &files {
        match HandlerTestCase::read(file) {
            Ok(case) => cases.push(case),
            Err(problem) => problems.push(problem),
        }
    }

    if !problems.is_empty() {
        return Err(ActionError::usage(problems.join("\n")));
    }
    Ok(cases)
}

/// Whether `file` is a case whose name contains the text of `--only`, if that is given.
fn is_selected_case(file: &Path, only: Option<&str>) -> bool {
    let is_toml = file
        .extension()
        .is_some_and(|extension| extension == "toml");
    // Editors lock a file with a hidden link beside it.
    let is_hidden = file
        .file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let is_selected = only.is_none_or(|text| stem.contains(text));

    is_toml && !file.is_dir() && !is_hidden && is_selected
}

/// Runs a case and compares the results. With `bless`, differences are written into its file.
async fn run_case(
    loaded: &LoadedHandlers,
    databases: &RealDatabases,
    case: HandlerTestCase,
    bless: bool,
) -> Result<TestCaseResult, ActionError> {
    let case_error =
        |message: String| ActionError::usage(format!("{}: {message}", case.file.display()));
    let handler = &loaded
        .handler(case.kind.as_ref())
        .map_err(|message| case_error(format!("kind: {message}")))?;
    case.job
        .validate(&handler.kind)
        .map_err(|error| case_error(error.to_string()))?;

    let trial = trial::run(&loaded.sandbox, handler, case.job.clone(), databases)
        .await
        .map_err(|error| case_error(error.to_string()))?;
    for line in trial.log.lines() {
        if let Some(warning) = line.strip_prefix("WARN mock: ") {
            print_note(&escape_line(&format!("warning: {}: {warning}", case.name)));
        }
    }

    let mut mismatches = match &case.expect {
        Some(expect) => find_mismatches(expect, &trial),
        None => vec![ExpectationMismatch {
            what: "expect",
            expected: "a table [expect] in the case: write one, or use --bless".to_owned(),
            got: report::describe_outcome(&trial.outcome),
        }],
    };

    let blessed = bless && !mismatches.is_empty();
    if blessed {
        let text =
            bless::blessed_text(&case, &trial).map_err(|error| case_error(error.to_string()))?;
        std::fs::write(&case.file, text)
            .map_err(|error| case_error(format!("cannot be written: {error}")))?;
        mismatches.clear();
    }

    Ok(TestCaseResult {
        case,
        trial,
        mismatches,
        blessed,
    })
}

impl TestCaseResult {
    fn passed(&self) -> bool {
        self.mismatches.is_empty()
    }

    fn verdict(&self) -> &'static str {
        match (self.blessed, self.passed()) {
            (true, _) => "blessed",
            (false, true) => "passed",
            (false, false) => "FAILED",
        }
    }
}

fn print_results(out: &mut StdoutPrinter, results: &[TestCaseResult]) {
    let mut table = TextTable::new(&["case", "", "outcome", "time", "memory"]);
    for result in results {
        table.add_row([
            result.case.name.as_str(),
            result.verdict(),
            result.trial.outcome.as_str(),
            &report::format_time(&result.trial),
            &report::format_memory(&result.trial),
        ]);
    }
    table.print(out, "no cases");

    for result in results.iter().filter(|result| !result.passed()) {
        out.line("");
        print_failure(out, result);
    }

    let failed = results.iter().filter(|result| !result.passed()).count();
    let blessed = results.iter().filter(|result| result.blessed).count();
    let passed = results.len() - failed - blessed;
    // Flushes stdout first, so that a terminal shows the summary last.
    out.flush();
    let blessed = if blessed > 0 {
        format!(", {blessed} blessed")
    } else {
        String::new()
    };
    print_note(&format!("{passed} passed, {failed} failed{blessed}"));
}

/// Prints the differences and the log of a failed case.
fn print_failure(out: &mut StdoutPrinter, result: &TestCaseResult) {
    let file = result.case.file.display().to_string();
    out.line(&format!(
        "{} ({})",
        escape_line(&result.case.name),
        escape_line(&file)
    ));

    for mismatch in &result.mismatches {
        let expected = escape_line(&mismatch.expected);
        out.line(&format!("  {:10} expected {expected}", mismatch.what));
        out.line(&format!(
            "  {:10} got      {}",
            "",
            escape_line(&mismatch.got)
        ));
    }

    for (label, call) in report::outcome_stack_fields(&result.trial.outcome) {
        out.line(&format!("  {label:10} {call}"));
    }
    for line in result.trial.log.lines() {
        out.line(&format!("  {:10} {}", "log", escape_line(line)));
    }
}

fn results_json(results: &[TestCaseResult]) -> Value {
    let cases: Vec<Value> = results
        .iter()
        .map(|result| {
            json!({
                "name": result.case.name,
                "file": result.case.file.display().to_string(),
                "passed": result.passed(),
                "blessed": result.blessed,
                "differences": result.mismatches,
                "run": report::trial_to_json(&result.trial),
            })
        })
        .collect();

    let failed = results.iter().filter(|result| !result.passed()).count();
    let blessed = results.iter().filter(|result| result.blessed).count();
    json!({ "passed": results.len() - failed, "failed": failed, "blessed": blessed, "cases": cases })
}
