//! `handler new`: creates a project for a new handler.

pub(crate) mod language;
pub(crate) mod member;
pub(crate) mod names;
pub(crate) mod packages;
mod template;

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::local::cargo::WasmTarget;
use hourhand_commands::print::output::print_note;
use hourhand_core::names::Name;
use language::HandlerLanguage;
use member::WorkspaceChanges;
use names::NewHandlerNames;
use serde_json::json;
use template::{TemplateVariables, member_files, project_files, use_sqlx};

use crate::init::ENV_FILE;
use crate::new_files::CreatedFilesGuard;
use crate::rust_sdk::RustSdkDependency;

/// Flags of `handler new`.
#[derive(Debug, Args)]
pub struct NewHandlerArgs {
    /// Kind that the handler serves, and name of the project
    name: Name,
    /// Language of the project
    #[arg(long, value_enum, default_value_t)]
    lang: HandlerLanguage,
    /// Directory of the project [default: the name, in the working directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Directory of hourhand-sdk, for Rust [default: a copy in the project]
    #[arg(long, value_name = "PATH")]
    sdk: Option<PathBuf>,
    /// Add a crate to the enclosing Cargo workspace or package, whose members share one SDK
    #[arg(long, conflicts_with = "sdk")]
    member: bool,
    /// Query PostgreSQL with sqlx or another Rust driver. The crate is then built for wasm32-wasip2
    #[arg(long)]
    postgres: bool,
    /// Leave out the sample handler's test cases in fixtures/
    #[arg(long)]
    no_cases: bool,
}

impl NewHandlerArgs {
    fn wasm_target(&self) -> WasmTarget {
        if self.postgres {
            WasmTarget::Preview2
        } else {
            WasmTarget::Preview1
        }
    }
}

/// Runs `handler new`.
pub(super) fn run(
    context: &mut CommandContext,
    args: &NewHandlerArgs,
) -> Result<ExitCode, ActionError> {
    let names = NewHandlerNames::for_kind(&args.name).map_err(ActionError::usage)?;
    if ["hourhand", "Cargo"].contains(&args.name.as_str()) {
        let file = format!("{}.toml", args.name);
        return Err(ActionError::usage(format!(
            "invalid name: its manifest would be {file}, which has another meaning: choose another name"
        )));
    }

    let dir = args
        .dir
        .clone()
        .unwrap_or_else(|| PathBuf::from(args.name.as_str()));
    check_missing_or_empty(&dir)?;

    let sdk = choose_sdk(args)?;
    let files = files_to_write(args, &names, sdk.as_ref());
    let workspace_changes = args
        .member
        .then(|| WorkspaceChanges::plan(&names.identifier, &dir, args.wasm_target()))
        .transpose()?;

    let created = CreatedFilesGuard::write(&dir, &files)?;
    let workspace_files = match workspace_changes {
        Some(changes) => changes.apply()?,
        None => Vec::new(),
    };
    created.keep();

    if context.out.is_json() {
        let paths: Vec<&str> = files.iter().map(|(path, _)| path.as_str()).collect();
        context.out.json_line(&json!({
            "kind": args.name.as_str(),
            "dir": dir.display().to_string(),
            "files": paths,
            "sdk": sdk.as_ref().map(|sdk| &sdk.dependency),
            "workspace_files": workspace_files,
        }));
        return Ok(ExitCode::Done);
    }

    context.out.line(&dir.display().to_string());
    context.out.flush();
    for path in workspace_files {
        print_note(&format!("also wrote {}", path.display()));
    }
    if !args.member && matches!(args.lang, HandlerLanguage::Rust | HandlerLanguage::Plain) {
        print_enclosing_project_hint(&dir);
    }
    print_next_steps(args, &dir);
    Ok(ExitCode::Done)
}

fn choose_sdk(args: &NewHandlerArgs) -> Result<Option<RustSdkDependency>, ActionError> {
    match (args.lang, &args.sdk) {
        (HandlerLanguage::Rust, _) if args.member => Ok(Some(RustSdkDependency {
            dependency: member::SDK_DEPENDENCY.to_owned(),
            files: Vec::new(),
        })),
        (HandlerLanguage::Rust, None) => Ok(Some(RustSdkDependency::vendored())),
        (HandlerLanguage::Rust, Some(path)) => RustSdkDependency::from_dir(path).map(Some),
        _ if args.member => Err(ActionError::usage(
            "--member: only a handler in Rust (--lang rust) can join a workspace",
        )),
        _ if args.postgres => Err(ActionError::usage(
            "--postgres: only a handler in Rust (--lang rust) can use a driver",
        )),
        (_, Some(_)) => Err(ActionError::usage(
            "--sdk: only a handler in Rust (--lang rust) uses the SDK",
        )),
        (_, None) => Ok(None),
    }
}

/// The paths in the project's directory, and their texts.
fn files_to_write(
    args: &NewHandlerArgs,
    names: &NewHandlerNames,
    sdk: Option<&RustSdkDependency>,
) -> Vec<(String, String)> {
    let values = TemplateVariables {
        names,
        sdk: sdk.map(|sdk| sdk.dependency.as_str()),
    };
    let mut files = if args.member {
        member_files(&values)
    } else {
        project_files(args.lang, &values)
    };

    if args.postgres {
        use_sqlx(&mut files, &values);
    }
    if args.no_cases {
        files.retain(|(path, _)| !path.starts_with("fixtures/"));
        files.push(("fixtures/.gitkeep".to_owned(), String::new()));
    }
    files.extend(sdk.iter().flat_map(|sdk| sdk.files.iter().cloned()));
    files
}

fn check_missing_or_empty(dir: &Path) -> Result<(), ActionError> {
    let conflict = |reason: &str| {
        ActionError::conflict(format!("{}: {reason}: nothing was written", dir.display()))
    };

    let first_entry = fs::read_dir(dir).map(|mut entries| entries.next());
    match first_entry {
        Ok(Some(_)) => Err(conflict("the directory is not empty")),
        Ok(None) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(conflict(&error.to_string())),
    }
}

fn print_enclosing_project_hint(project: &Path) {
    let project = project.canonicalize().unwrap_or_default();
    let parents = || project.ancestors().skip(1);
    let is_workspace = |dir: &&Path| {
        let manifest = fs::read_to_string(dir.join("Cargo.toml")).unwrap_or_default();
        manifest.lines().any(|line| line.trim() == "[workspace]")
    };

    if let Some(root) = parents().find(is_workspace) {
        print_note(&format!(
            "{} is a workspace: add this project to `exclude` in its Cargo.toml, or cargo refuses both",
            root.display()
        ));
    }
    if parents().any(|dir| dir.join("Cargo.toml").exists()) {
        print_note(
            "to share types and the SDK with the Rust project around it, remove this one, and create it with --member",
        );
    }
}

fn print_next_steps(args: &NewHandlerArgs, dir: &Path) {
    let setup_command = match args.lang {
        HandlerLanguage::Rust if args.postgres => "rustup target add wasm32-wasip2   # once",
        HandlerLanguage::Rust | HandlerLanguage::Plain => {
            "rustup target add wasm32-wasip1   # once"
        }
        HandlerLanguage::Ts | HandlerLanguage::Js => "npm ci                            # once",
        // The Python project's build script installs its dependencies.
        HandlerLanguage::Python => "",
        HandlerLanguage::Sql => {
            "# before `hourhand dev`: name your database in hourhand.toml, as README.md shows"
        }
        HandlerLanguage::Webhook => {
            "export HOURHAND_WEBHOOK_SECRET=whsec_$(openssl rand -base64 32)"
        }
    };

    print_note("next:");
    if !args.member {
        print_note(&format!("  cd {}", dir.display()));
    } else if Path::new(ENV_FILE).exists() {
        print_note(&format!("  . ./{ENV_FILE}"));
    }
    if !setup_command.is_empty() {
        print_note(&format!("  {setup_command}"));
    }
    if args.postgres && !args.no_cases {
        print_note(
            "  hourhand handler test --database app=URL   # builds it, runs the cases in fixtures/, and rolls back",
        );
    } else if !args.no_cases {
        print_note(
            "  hourhand handler test             # builds it, and runs the cases in fixtures/",
        );
    }
    print_note("  hourhand dev                      # builds and runs it whenever a file changes");
    print_note("  hourhand handler build            # builds it, and puts it into handlers/");
}
