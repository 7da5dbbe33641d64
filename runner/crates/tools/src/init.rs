//! `init`: adds the package, the settings and a webhook handler or crates of handlers to an existing application.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::local::cargo::CargoWorkspace;
use hourhand_commands::print::output::print_note;
use hourhand_core::names::Name;
use hourhand_handlers::{is_webhook, patterns};
use hourhand_sql::DatabaseUrl;
use serde_json::json;

use self::sandbox::SandboxCrates;
use crate::cargo_files::CargoFile;
use crate::handler::new::language::HandlerLanguage;
use crate::handler::new::packages::{VENDOR_DIR, vendored_files};
use crate::handler::upgrade::check_replaceable;
use crate::new_files::{CreatedFilesGuard, replace_dir, write_error};
use crate::rust_sdk::{RUST_SDK_DIR, rust_sdk_files};

mod sandbox;

/// The manifest that posts jobs to the application.
pub(crate) const APP_MANIFEST: &str = "handlers/app.toml";
/// The file with the application's environment variables. It has secrets, so git ignores it.
pub(crate) const ENV_FILE: &str = "hourhand.env";

const DATABASE_VARIABLE: &str = "HOURHAND_DATABASE_URL";
const DATABASE_SETTINGS: &str = include_str!("../templates/init/database.toml.txt");

/// Flags of `init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Language of the application
    #[arg(long, value_parser = PossibleValuesParser::new(["rust", "python", "ts", "js"]).try_map(|it| HandlerLanguage::from_str(&it, false)))]
    lang: HandlerLanguage,
    /// URL of the application's database, to enqueue jobs in its transactions
    #[arg(long, value_name = "URL")]
    database: Option<String>,
    /// Kinds that the application runs, separated by commas: names, or patterns that end with .*
    #[arg(long, value_delimiter = ',', default_value = "app.*")]
    kinds: Vec<String>,
    /// For Rust: run the jobs in the sandbox, not in the application. Adds a crate of handlers with this name, and a crate NAME_types for their jobs
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = "jobs")]
    sandbox: Option<Name>,
    /// Write only the package. It replaces an earlier copy in vendor/hourhand, with any changes to that copy, or an unchanged one in hourhand-sdk
    #[arg(long, conflicts_with_all = ["database", "kinds", "sandbox"])]
    client_only: bool,
}

/// Runs `init` in the working directory.
pub fn run(context: &mut CommandContext, args: &InitArgs) -> Result<ExitCode, ActionError> {
    let is_webhook = true;
    for kind in &args.kinds {
        patterns::parse(kind, is_webhook)
            .map_err(|reason| ActionError::usage(format!("--kinds: {reason}")))?;
    }

    let written = match &args.sandbox {
        Some(name) => set_up_sandbox(args, &SandboxCrates::named(name)?)?,
        None => set_up_receiver(args)?,
    };

    if context.out.is_json() {
        context
            .out
            .json_line(&json!({"files": written, "next": next_steps(args)}));
    } else {
        for path in written {
            context.out.line(&path);
        }
        context.out.flush();
        print_note("next:");
        for step in next_steps(args) {
            print_note(&format!("  {step}"));
        }
    }
    Ok(ExitCode::Done)
}

/// Returns the paths that it has written.
fn set_up_sandbox(args: &InitArgs, crates: &SandboxCrates) -> Result<Vec<String>, ActionError> {
    if args.lang != HandlerLanguage::Rust {
        return Err(ActionError::usage(
            "--sandbox: expected --lang rust. For a sandboxed handler in another language, use `hourhand handler new`",
        ));
    }
    workspace_root()?;

    let mut files = Vec::new();
    let mut settings = include_str!("../templates/sandbox/hourhand.toml.txt").to_owned();
    if let Some(url) = &args.database {
        files.push((ENV_FILE.to_owned(), database_variable(url)?));
        settings += &with_kinds(DATABASE_SETTINGS, args);
    }

    let is_set_up =
        Path::new("hourhand.toml").exists() && Path::new(&crates.name).join("manifests").exists();
    let mut workspace_changes = None;
    if is_set_up {
        if args.database.is_some() {
            check_settings_have_database(args, crates)?;
        }
        print_note("already set up: writing only hourhand.env, if --database is given");
    } else {
        workspace_changes = Some(crates.workspace_changes()?);
        files.push(("hourhand.toml".to_owned(), settings));
        files.extend(crates.files(args.database.is_some()));
    }

    let other_remedy = if is_set_up {
        "or edit it"
    } else {
        "or add a crate of handlers with `hourhand handler new NAME --member`"
    };
    let created = write_missing_files(&mut files, other_remedy)?;
    // Each build overwrites the installed module and manifest.
    extend_gitignore(&[&format!("/handlers/{}.*", crates.name)])?;
    let mut written: Vec<String> = files.into_iter().map(|(path, _)| path).collect();
    if let Some(changes) = workspace_changes {
        let root = workspace_root()?;
        let paths = changes.apply()?;
        written.extend(paths.iter().map(|path| {
            path.strip_prefix(&root)
                .unwrap_or(path)
                .display()
                .to_string()
        }));
    }
    created.keep();
    Ok(written)
}

/// Returns the paths that it has written.
fn set_up_receiver(args: &InitArgs) -> Result<Vec<String>, ActionError> {
    let mut files = if args.client_only {
        Vec::new()
    } else {
        settings_files(args)?
    };

    let mut root_manifest = None;
    if args.lang == HandlerLanguage::Rust {
        root_manifest = Some(root_manifest_that_excludes_sdk()?);
        files.extend(rust_sdk_files());
    } else {
        files.extend(vendored_files(args.lang));
    }

    let package_dir = package_dir(args.lang);
    let mut created = None;
    if args.client_only && fs::symlink_metadata(package_dir).is_ok() {
        replace_package(args.lang, &files)?;
    } else {
        if is_fresh_clone(package_dir) {
            files.retain(|(path, _)| path == ENV_FILE);
            print_note(
                "already set up: writing only hourhand.env, which has a database's URL only with --database",
            );
        }
        created = Some(write_missing_files(
            &mut files,
            "or refresh only the package with --client-only",
        )?);
        if !args.client_only {
            extend_gitignore(&[])?;
        }
    }

    let has_edited_manifest = match root_manifest {
        Some(manifest) => manifest.save()?,
        None => false,
    };
    if let Some(created) = created {
        created.keep();
    }

    // The package's files are listed as one directory.
    let mut written: Vec<&str> = files
        .iter()
        .map(|(path, _)| {
            if path.starts_with(package_dir) {
                package_dir
            } else {
                path
            }
        })
        .collect();
    written.dedup();
    if has_edited_manifest {
        written.push("Cargo.toml");
    }
    Ok(written.into_iter().map(str::to_owned).collect())
}

/// The Rust SDK is not in `vendor`, because `cargo vendor` empties that directory.
fn package_dir(lang: HandlerLanguage) -> &'static str {
    match lang {
        HandlerLanguage::Rust => RUST_SDK_DIR,
        _ => VENDOR_DIR,
    }
}

/// The root of the workspace, which must be the working directory.
fn workspace_root() -> Result<PathBuf, ActionError> {
    let root = CargoWorkspace::read(Path::new("."))
        .map_err(ActionError::usage)?
        .root;
    if std::env::current_dir().is_ok_and(|dir| dir != root) {
        return Err(ActionError::usage(format!(
            "expected the root of the workspace, whose crates share one SDK: run this command in {}",
            root.display()
        )));
    }

    Ok(root)
}

fn root_manifest_that_excludes_sdk() -> Result<CargoFile, ActionError> {
    let mut manifest = CargoFile::root_manifest(&workspace_root()?)?;
    manifest.exclude_sdk();
    Ok(manifest)
}

/// Writes the files that don't exist yet, and removes the others from `files`. Writes nothing if a
/// file exists with other contents.
fn write_missing_files(
    files: &mut Vec<(String, String)>,
    other_remedy: &str,
) -> Result<CreatedFilesGuard, ActionError> {
    files.retain(|(path, text)| !fs::read(path).is_ok_and(|existing| existing == text.as_bytes()));

    for (path, _) in files.iter() {
        if fs::symlink_metadata(path).is_ok() {
            return Err(ActionError::conflict(format!(
                "{path} exists, so nothing was written: move it away, {other_remedy}"
            )));
        }
    }

    CreatedFilesGuard::write(Path::new(""), files)
}

/// Whether only the file of variables is missing. The other files may have been edited.
fn is_fresh_clone(package_dir: &str) -> bool {
    let exists = |path: &str| Path::new(path).exists();
    let lacks_only_variables = exists("hourhand.toml") && exists(package_dir) && !exists(ENV_FILE);
    if !lacks_only_variables {
        return false;
    }

    let Ok(handlers) = fs::read_dir("handlers") else {
        return false;
    };
    handlers.flatten().any(|file| is_webhook(&file.path()))
}

/// The paths and texts of all files but the package's.
fn settings_files(args: &InitArgs) -> Result<Vec<(String, String)>, ActionError> {
    let mut secret = [0; 32];
    getrandom::fill(&mut secret)
        .map_err(|error| ActionError::failed(format!("cannot make a secret: {error}")))?;
    let mut variables = format!(
        "export HOURHAND_WEBHOOK_SECRET=whsec_{}\n",
        BASE64_STANDARD.encode(secret)
    );
    // A receiver in Rust has no server of its own.
    variables += match args.lang {
        HandlerLanguage::Rust => "export HOURHAND_WEBHOOK_URL=http://127.0.0.1:3000/jobs\n",
        _ => "export HOURHAND_WEBHOOK_URL=http://127.0.0.1:7677\n",
    };
    variables += "export HOURHAND_HARD_LIMIT=10m\n";

    let mut settings = include_str!("../templates/init/hourhand.toml.txt").to_owned();
    if let Some(url) = &args.database {
        variables += &database_variable(url)?;
        settings += DATABASE_SETTINGS;
    }

    let manifest = include_str!("../templates/init/app.toml.txt");
    Ok(vec![
        ("hourhand.toml".to_owned(), with_kinds(&settings, args)),
        (APP_MANIFEST.to_owned(), with_kinds(manifest, args)),
        (ENV_FILE.to_owned(), variables),
    ])
}

/// The line of the file of variables with the database's URL.
fn database_variable(url: &str) -> Result<String, ActionError> {
    let url = url.trim();
    DatabaseUrl::parse(url)
        .map_err(|reason| ActionError::usage(format!("--database: {reason}")))?;

    Ok(format!(
        "export {DATABASE_VARIABLE}='{}'\n",
        url.replace('\'', r"'\''")
    ))
}

/// Puts the value of `--kinds` into a template.
fn with_kinds(template: &str, args: &InitArgs) -> String {
    template.replace("{{kinds}}", &format!("{:?}", args.kinds))
}

/// `init` never edits the settings, so it can't add a database to a workspace that was set up without one.
fn check_settings_have_database(
    args: &InitArgs,
    crates: &SandboxCrates,
) -> Result<(), ActionError> {
    let settings = fs::read_to_string("hourhand.toml").unwrap_or_default();
    if settings.contains(DATABASE_VARIABLE) {
        return Ok(());
    }

    let name = &crates.name;
    Err(ActionError::conflict(format!(
        "hourhand.toml doesn't use {DATABASE_VARIABLE}, so nothing was written. Add `sql = {{ app = \"write\" }}` under [allow] in \
         {name}/manifests/{name}.toml, add these lines to hourhand.toml, and repeat this command:\n{}",
        with_kinds(DATABASE_SETTINGS, args).trim_end()
    )))
}

/// Swaps the whole directory, so that no module of an older version stays.
fn replace_package(lang: HandlerLanguage, files: &[(String, String)]) -> Result<(), ActionError> {
    let dir = package_dir(lang);
    let (name, marker_file) = match lang {
        HandlerLanguage::Rust => ("hourhand-sdk", "Cargo.toml"),
        HandlerLanguage::Python => ("hourhand", "pyproject.toml"),
        _ => ("hourhand", "package.json"),
    };
    let marker_text = fs::read_to_string(Path::new(dir).join(marker_file));
    let is_our_package = marker_text.is_ok_and(|text| text.contains(&format!("{name:?}")));
    if !is_our_package {
        return Err(ActionError::conflict(format!(
            "{dir}: expected the package {name} with its {marker_file}, got other files: check --lang, or move them away"
        )));
    }

    if lang == HandlerLanguage::Rust {
        check_replaceable(Path::new(dir))?;
    }
    replace_dir(Path::new(""), dir, files)
}

/// Adds Hourhand's local files and these further ones to `.gitignore`, unless it has them.
fn extend_gitignore(further: &[&str]) -> Result<(), ActionError> {
    let existing = fs::read(".gitignore").unwrap_or_default();
    let existing = String::from_utf8_lossy(&existing);

    let mut missing = [
        &[ENV_FILE, "hourhand.db*", ".hourhand/", "*-outbox-lock"],
        further,
    ]
    .concat();
    missing.retain(|pattern| existing.lines().all(|line| line != *pattern));
    if missing.is_empty() {
        return Ok(());
    }

    let separator = if existing.is_empty() || existing.ends_with('\n') {
        ""
    } else {
        "\n"
    };
    let file = File::options().append(true).create(true).open(".gitignore");
    file.and_then(|mut file| writeln!(file, "{separator}{}", missing.join("\n")))
        .map_err(|error| write_error(".gitignore", &error))
}

/// The commands that the user should run after `init`.
fn next_steps(args: &InitArgs) -> Vec<&'static str> {
    if args.sandbox.is_some() {
        let mut steps = vec!["rustup target add wasm32-wasip1   # once"];
        if args.database.is_some() {
            steps.push(". ./hourhand.env   # in each terminal");
            steps.push("hourhand database schema app   # prints two tables for your migrations: apply them first");
        }
        steps.push(
            r#"hourhand dev   # builds and runs the handlers; type: app.greet {"name": "Ada"}"#,
        );
        return steps;
    }

    let is_django = args.lang == HandlerLanguage::Python && Path::new("manage.py").exists();
    let install = match args.lang {
        HandlerLanguage::Rust => {
            "cargo add --path hourhand-sdk/jobs --features client,tls-from-app,receiver   # for your application's package, never for a handler"
        }
        HandlerLanguage::Python => "pip install ./vendor/hourhand",
        _ => "npm install ./vendor/hourhand",
    };
    let serve = match args.lang {
        HandlerLanguage::Rust => {
            "cargo run   # after you mount the receiver at the URL in hourhand.env"
        }
        _ if is_django => {
            "python manage.py hourhand_serve   # after you add the app and the backend to your settings, and migrate"
        }
        HandlerLanguage::Python => {
            "python -m hourhand.receiver jobs:receiver   # after you write jobs.py"
        }
        _ => "node_modules/.bin/hourhand-receiver jobs.js   # after you write jobs.js",
    };

    let mut steps = vec![install];
    if args.client_only {
        return steps;
    }

    steps.push(". ./hourhand.env   # in each terminal");
    if args.database.is_some() && !is_django {
        steps.push(
            "hourhand database schema app --table outbox   # prints the SQL for your migrations",
        );
    }
    steps.extend([serve, "hourhand run"]);
    steps
}
