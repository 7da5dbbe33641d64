//! `dev`: builds handlers whenever they change, runs them on a separate store, and shows their jobs as they run.
//!
//! It uses the same runner as `run`. The runner, the build thread and the stdin thread send events to the screen.
//! The command ends when the runner does.

pub mod args;
mod builder;
mod install;
mod screen;
mod sources;
mod typed;
mod watch;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::{Context, store_flags};
use hourhand_commands::local::project::{BuildStop, Project, WHAT_IS_ONE};
use hourhand_commands::print::output::note;
use hourhand_commands::runners::dashboard::ANY_PORT;
use hourhand_commands::runners::run::{beside, code_of};
use hourhand_config::RunSettings;
use hourhand_engine::{Runner, RunnerEnd, RunnerEvents, RunnerHandle};
use hourhand_handlers::{Snapshot, Status, is_webhook};
use hourhand_sandbox::JobLog;
use hourhand_store::{ClaimedJob, Settlement};
use hourhand_web::api::Certificate;

use super::dev::args::DevArgs;
use crate::init::{MANIFEST, VARIABLES};
use builder::Said;
use install::{HandlersFolder, own_folder};
use screen::{Begun, News, Screen, Served};

/// The directory for all files of `dev`, below the working directory.
const FOLDER: &str = ".hourhand";
/// The environment variable that overrides the store of `dev`.
pub const STORE_VARIABLE: &str = "HOURHAND_DEV_STORE";
/// How long running jobs may take to end.
const GRACE: Duration = Duration::from_secs(2);
/// How long the runner waits for a manifest after its module has changed.
const FOLLOW: Duration = Duration::from_millis(100);
/// How often the logs of running jobs are polled.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The store of `dev`: from `--store`, from `HOURHAND_DEV_STORE`, or its own file. It ignores the store that a variable or
/// the settings file configures for all commands, so that real jobs never run on handlers in development.
pub fn store(flag: Option<&String>) -> String {
    let variable = || {
        std::env::var(STORE_VARIABLE)
            .ok()
            .filter(|url| !url.is_empty())
    };
    flag.cloned()
        .or_else(variable)
        .unwrap_or_else(|| format!("sqlite://{FOLDER}/dev.db"))
}

/// Runs `dev` until SIGTERM or SIGINT.
pub fn run(context: &mut Context, args: &DevArgs) -> Result<ExitCode, ActionError> {
    let folder = Path::new(FOLDER);
    let mut settings = RunSettings::resolve(&context.layers, &context.machine, false)?;
    let projects = projects(&args.dirs, &settings.handlers)?;
    let (handlers, lock) = make_folder(folder).map_err(|error| {
        ActionError::failed(format!("cannot make {}: {error}", folder.display()))
    })?;
    settings.use_directory(
        if projects.is_empty() {
            &settings.handlers
        } else {
            &handlers
        }
        .clone(),
    );
    // Ctrl-C should end `dev` quickly, even while a job runs.
    settings.grace = settings.grace.min(GRACE);
    // `dev` installs module and manifest together, so a short wait is enough.
    settings.handlers_follow = Some(FOLLOW);
    settings.state_dir = folder.join("state");
    let drains = args.take_outbox || projects.iter().all(Project::is_webhook);
    introduce(&projects, &settings, drains);
    // Alerts and the usual port are for unattended runners.
    settings.alerts.after = None;
    settings.http.address = settings.http.address.map(|_| ANY_PORT);
    let certificate = settings
        .http
        .tls
        .as_ref()
        .map(Certificate::load)
        .transpose()
        .map_err(ActionError::usage)?;

    let (news, heard) = mpsc::channel();
    let (stop, said) = (BuildStop::default(), Said::default());
    let installed = HandlersFolder::new(handlers, lock, projects.len());
    let events = Arc::new(Reporter(news.clone()));
    let runner = Runner::new(settings.clone())
        .with_events(Some(events))
        .tracing();
    let runner = runner
        .draining_outboxes(drains)
        .yielding_outboxes(!args.take_outbox);
    let status = runner.status();
    let _beside = beside(status, settings, certificate, true)?;
    let runner = runner.start();
    let runner = runner.map_err(|error| ActionError::failed(format!("{error:#}")))?;
    let runner = spawn("dev-runner", {
        let (news, source) = (news.clone(), context.machine.source());
        move || {
            let end = accompany(runner, &news, source);
            let _ = news.send(News::Over);
            end
        }
    })?;
    let builder = spawn("dev-build", {
        let (stop, news) = (stop.clone(), news);
        let said = said.clone();
        move || builder::run(projects, installed, &stop, &said, &news)
    })?;
    let mut screen = Screen::new(&mut context.out);
    loop {
        match heard.recv_timeout(LOOK_EVERY) {
            Ok(News::Over) | Err(RecvTimeoutError::Disconnected) => break,
            Ok(news) => {
                screen.show(news);
                said.now();
            }
            Err(RecvTimeoutError::Timeout) => screen.show_logs(),
        }
        screen.flush();
    }
    stop.stop();
    let joined = builder.join();
    // Prints the events that were sent during shutdown.
    while let Ok(news) = heard.try_recv() {
        screen.show(news);
    }
    let end = runner
        .join()
        .map_err(|_| ActionError::failed("the runner panicked"))?;
    joined.map_err(|_| ActionError::failed("the thread that builds panicked"))?;
    code_of(end)
}

fn spawn<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> Result<std::thread::JoinHandle<T>, ActionError> {
    let thread = std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(body);
    thread.map_err(|error| ActionError::failed(format!("cannot start a thread: {error}")))
}

/// None in an application, whose `handlers` directory serves as it is. The application's own build makes no handler.
fn projects(dirs: &[PathBuf], handlers: &Path) -> Result<Vec<Project>, ActionError> {
    let here = [PathBuf::from(".")];
    let is_application = Path::new(VARIABLES).exists()
        || is_webhook(Path::new(MANIFEST))
        || Project::find(&here[0]).is_none();
    if dirs.is_empty() && is_application && Project::find(handlers).is_some() {
        return Ok(Vec::new());
    }
    let dirs = if dirs.is_empty() { &here } else { dirs };
    let mut projects: Vec<Project> = Vec::new();
    for dir in dirs {
        let Some(project) = Project::find(dir) else {
            return Err(ActionError::usage(format!(
                "{}: expected {WHAT_IS_ONE}: hourhand handler new makes one",
                dir.display()
            )));
        };
        let real = |project: &Project| fs::canonicalize(&project.dir).ok();
        if !projects.iter().any(|other| real(other) == real(&project)) {
            projects.push(project);
        }
    }
    Ok(projects)
}

/// Makes the directory, with a `.gitignore` for all of it and a handlers directory for this session.
fn make_folder(folder: &Path) -> io::Result<(PathBuf, File)> {
    fs::create_dir_all(folder)?;
    let ignore = folder.join(".gitignore");
    if !ignore.exists() {
        fs::write(ignore, "# of hourhand dev\n*\n")?;
    }
    own_folder(folder)
}

/// Prints usage hints to stderr.
fn introduce(projects: &[Project], settings: &RunSettings, drains: bool) {
    let names: Vec<String> = projects.iter().map(Project::name).collect();
    let names = if names.is_empty() {
        settings.handlers.display().to_string()
    } else {
        names.join(", ")
    };
    note(&format!("working on {names}; Ctrl-C ends it"));
    for database in settings
        .operator
        .databases
        .values()
        .filter(|database| database.outbox.is_some())
    {
        let verb = if drains {
            "draining"
        } else {
            "without --take-outbox, dev doesn't drain"
        };
        note(&format!(
            "{verb} the outbox table of the database {}",
            database.name
        ));
    }
    note("to enqueue a job, type KIND PAYLOAD here, or in another terminal:");
    note(&format!(
        "  hourhand enqueue KIND PAYLOAD {}",
        store_flags(&settings.store)
    ));
}

/// Reports the runner's handlers and enqueues typed jobs, until the runner has ended.
fn accompany(
    mut runner: RunnerHandle,
    news: &Sender<News>,
    source: String,
) -> anyhow::Result<RunnerEnd> {
    if let Some(parts) = runner.wait_ready() {
        parts
            .io
            .spawn(report_handlers(parts.registry.clone(), news.clone()));
        let reader = std::thread::Builder::new().name("dev-typed".to_owned());
        let of_reader = news.clone();
        if let Err(error) = reader.spawn(move || typed::run(&parts, &source, &of_reader)) {
            let _ = news.send(News::Remark(format!("stdin is not read: {error}")));
        }
    }
    runner.wait()
}

async fn report_handlers(registry: hourhand_handlers::Registry, news: Sender<News>) {
    let mut generations = registry.subscribe();
    loop {
        let _ = news.send(News::Serving(served(&registry.snapshot())));
        if generations.changed().await.is_err() {
            return;
        }
    }
}

fn served(snapshot: &Snapshot) -> Vec<Served> {
    let current = snapshot
        .files
        .iter()
        .filter(|file| matches!(file.status, Status::Active | Status::Broken));
    current
        .map(|file| Served {
            kind: file.kind.clone(),
            handler: file
                .sha256
                .as_deref()
                .unwrap_or_default()
                .chars()
                .take(12)
                .collect(),
            error: file.error.clone(),
        })
        .collect()
}

/// Reports each run to the screen.
#[derive(Debug)]
struct Reporter(Sender<News>);

impl RunnerEvents for Reporter {
    fn begun(&self, job: &ClaimedJob, log: &Arc<JobLog>) {
        let begun = Begun {
            token: job.lease.token,
            id: job.job.id.to_string(),
            kind: job.job.kind.to_string(),
            attempt: (job.attempt, job.max_attempts),
            log: Arc::clone(log),
        };
        let _ = self.0.send(News::Begun(begun));
    }

    fn ended(&self, settlement: &Settlement) {
        let _ = self.0.send(News::Ended(Box::new(settlement.clone())));
    }
}
