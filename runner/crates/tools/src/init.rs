//! `init`: adds the package, the settings and a webhook handler to an existing application.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::Context;
use hourhand_commands::print::output::note;
use hourhand_handlers::{is_webhook, patterns};
use hourhand_sql::Address;
use serde_json::json;

use crate::handler::new::packages::{DIRECTORY, vendored};
use crate::handler::new::template::Lang;
use crate::new_files::{NewFiles, cannot_write};

/// The manifest that posts jobs to the application.
pub(crate) const MANIFEST: &str = "handlers/app.toml";
pub(crate) const VARIABLES: &str = "hourhand.env";

/// Flags of `init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Language of the application
    #[arg(long, value_parser = PossibleValuesParser::new(["python", "ts", "js"]).try_map(|it| Lang::from_str(&it, false)))]
    lang: Lang,
    /// URL of the application's database, to enqueue jobs in its transactions
    #[arg(long, value_name = "URL")]
    database: Option<String>,
    /// Kinds that the application runs, separated by commas: names, or patterns that end with .*
    #[arg(long, value_delimiter = ',', default_value = "app.*")]
    kinds: Vec<String>,
    /// Write only the package. It replaces an earlier copy in vendor/hourhand, with any changes to that copy
    #[arg(long, conflicts_with_all = ["database", "kinds"])]
    client_only: bool,
}

/// Runs `init` in the working directory.
pub fn run(context: &mut Context, args: &InitArgs) -> Result<ExitCode, ActionError> {
    let mut files = if args.client_only {
        Vec::new()
    } else {
        settings(args)?
    };
    files.extend(vendored(args.lang));
    if args.client_only && fs::symlink_metadata(DIRECTORY).is_ok() {
        replace_package(args.lang, &files)?;
    } else {
        if is_fresh_clone() {
            files.retain(|(path, _)| path == VARIABLES);
            note(
                "already set up: writing only hourhand.env, which has a database's URL only with --database",
            );
        }
        files.retain(|(path, text)| !fs::read(path).is_ok_and(|there| there == text.as_bytes()));
        if let Some((path, _)) = files
            .iter()
            .find(|(path, _)| fs::symlink_metadata(path).is_ok())
        {
            return Err(ActionError::conflict(format!(
                "{path} exists, so nothing was written: move it away, or refresh only the package with --client-only"
            )));
        }
        let new = NewFiles::write(Path::new(""), &files)?;
        if !args.client_only {
            ignore_local_files().map_err(|error| cannot_write(".gitignore", &error))?;
        }
        new.keep();
    }
    let mut written: Vec<&str> = files
        .iter()
        .map(|(path, _)| {
            if path.starts_with(DIRECTORY) {
                DIRECTORY
            } else {
                path
            }
        })
        .collect();
    written.dedup();
    if context.out.json() {
        context
            .out
            .value(&json!({"files": written, "next": next_steps(args)}));
    } else {
        written.iter().for_each(|path| context.out.line(path));
        context.out.flush();
        note("next:");
        next_steps(args)
            .iter()
            .for_each(|step| note(&format!("  {step}")));
    }
    Ok(ExitCode::Done)
}

/// Whether only the variables are missing. The other files may have been edited.
fn is_fresh_clone() -> bool {
    ["hourhand.toml", DIRECTORY, VARIABLES].map(|path| Path::new(path).exists())
        == [true, true, false]
        && fs::read_dir("handlers")
            .into_iter()
            .flatten()
            .flatten()
            .any(|file| is_webhook(&file.path()))
}

/// The paths and texts of all files but the package's.
fn settings(args: &InitArgs) -> Result<Vec<(String, String)>, ActionError> {
    for kind in &args.kinds {
        patterns::parse(kind, true).map_err(|why| ActionError::usage(format!("--kinds: {why}")))?;
    }
    let mut key = [0; 32];
    getrandom::fill(&mut key)
        .map_err(|error| ActionError::failed(format!("cannot make a secret: {error}")))?;
    let mut variables = format!(
        "export HOURHAND_WEBHOOK_SECRET=whsec_{}\n",
        BASE64_STANDARD.encode(key)
    );
    variables += "export HOURHAND_WEBHOOK_URL=http://127.0.0.1:7677\n";
    variables += "export HOURHAND_HARD_LIMIT=10m\n";
    let mut settings = include_str!("../templates/init/hourhand.toml.txt").to_owned();
    if let Some(url) = args.database.as_deref().map(str::trim) {
        Address::parse(url).map_err(|why| ActionError::usage(format!("--database: {why}")))?;
        variables += &format!(
            "export HOURHAND_DATABASE_URL='{}'\n",
            url.replace('\'', r"'\''")
        );
        settings += include_str!("../templates/init/database.toml.txt");
    }
    let filled = |text: &str| text.replace("{{kinds}}", &format!("{:?}", args.kinds));
    Ok(vec![
        ("hourhand.toml".to_owned(), filled(&settings)),
        (
            MANIFEST.to_owned(),
            filled(include_str!("../templates/init/app.toml.txt")),
        ),
        (VARIABLES.to_owned(), variables),
    ])
}

/// Swaps the whole directory, so that no module of an older version stays.
fn replace_package(lang: Lang, files: &[(String, String)]) -> Result<(), ActionError> {
    let mark = if lang == Lang::Python {
        "pyproject.toml"
    } else {
        "package.json"
    };
    if !fs::read_to_string(Path::new(DIRECTORY).join(mark))
        .is_ok_and(|text| text.contains("\"hourhand\""))
    {
        return Err(ActionError::conflict(format!(
            "{DIRECTORY}: expected the package hourhand with its {mark}, got other files: check --lang, or move them away"
        )));
    }
    let staged = tempfile::tempdir_in("vendor").map_err(|error| cannot_write("vendor", &error))?;
    NewFiles::write(staged.path(), files)?.keep();
    let (old, new) = (staged.path().join("old"), staged.path().join(DIRECTORY));
    fs::rename(DIRECTORY, &old)
        .and_then(|()| {
            fs::rename(new, DIRECTORY).inspect_err(|_| drop(fs::rename(&old, DIRECTORY)))
        })
        .map_err(|error| cannot_write(DIRECTORY, &error))
}

fn ignore_local_files() -> io::Result<()> {
    let before = fs::read(".gitignore").unwrap_or_default();
    if String::from_utf8_lossy(&before)
        .lines()
        .any(|line| line == VARIABLES)
    {
        return Ok(());
    }
    let gap = if before.last().is_some_and(|last| *last != b'\n') {
        "\n"
    } else {
        ""
    };
    let mut file = File::options()
        .append(true)
        .create(true)
        .open(".gitignore")?;
    writeln!(
        file,
        "{gap}{VARIABLES}\nhourhand.db*\n.hourhand/\n*-outbox-lock"
    )
}

fn next_steps(args: &InitArgs) -> Vec<&'static str> {
    let is_django = args.lang == Lang::Python && Path::new("manage.py").exists();
    let install = match args.lang {
        Lang::Python => "pip install ./vendor/hourhand",
        _ => "npm install ./vendor/hourhand",
    };
    let serve = match args.lang {
        _ if is_django => {
            "python manage.py hourhand_serve   # after you add the app and the backend to your settings, and migrate"
        }
        Lang::Python => "python -m hourhand.receiver jobs:receiver   # after you write jobs.py",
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
