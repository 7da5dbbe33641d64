//! `dev`: builds handlers whenever they change, runs them on a separate store, and shows their jobs as they run.
//!
//! It uses the same runner as `run`. The runner, the build thread and the stdin thread send events to the screen.
//! The command ends when the runner does.

mod application;
pub mod args;
mod builder;
mod install;
mod screen;
mod sources;
mod stdin_jobs;
mod watch;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::{CommandContext, store_flags};
use hourhand_commands::local::project::{BuildCanceller, HandlerProject, PROJECT_DESCRIPTION};
use hourhand_commands::print::output::print_note;
use hourhand_commands::runners::dashboard::ANY_PORT;
use hourhand_commands::runners::run::{runner_exit_code, start_background_threads};
use hourhand_config::RunnerSettings;
use hourhand_engine::{AttemptObserver, Runner, RunnerExit, RunnerHandle, WhenToDrainOutboxTables};
use hourhand_handlers::{HandlerFileStatus, HandlersSnapshot};
use hourhand_sandbox::JobLog;
use hourhand_store::{ClaimedJob, Settlement};
use hourhand_web::api::ServerCertificate;

use super::dev::args::DevArgs;
use crate::{SHORT_HASH_DIGITS, workspace_root};
use builder::LastOutputTime;
use hourhand_commands::local::cargo::BuildPurpose;
use install::{DevHandlersDirectory, lock_session_dir};
use screen::{DevEventPrinter, DevSessionEvent, HandlerLoadStatus, StartedAttempt};

/// The directory for all files of `dev`, below the working directory.
const DEV_DIR: &str = ".hourhand";
/// The environment variable that overrides the store of `dev`.
pub const STORE_VARIABLE: &str = "HOURHAND_DEV_STORE";
/// How long running jobs may take to end.
const GRACE: Duration = Duration::from_secs(2);
/// How long the runner waits for a manifest after its module has changed.
const MANIFEST_WAIT: Duration = Duration::from_millis(100);
/// How often the logs of running jobs are polled.
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The store of `dev`: from `--store`, from `HOURHAND_DEV_STORE`, or its own file. It ignores the store that a variable or
/// the settings file configures for all commands, so that real jobs never run on handlers in development.
pub fn store_url(flag: Option<&str>) -> String {
    if let Some(url) = flag {
        return url.to_owned();
    }

    match std::env::var(STORE_VARIABLE) {
        Ok(url) if !url.is_empty() => url,
        _ => format!("sqlite://{DEV_DIR}/dev.db"),
    }
}

/// Runs `dev` until SIGTERM or SIGINT.
pub fn run(context: &mut CommandContext, args: &DevArgs) -> Result<ExitCode, ActionError> {
    let dev_dir = Path::new(DEV_DIR);
    let dirs = workspace_root::enter(context, &args.dirs)?;
    let mut settings = RunnerSettings::resolve(&context.layers, &context.machine)?;
    let application = if dirs.is_empty() {
        application::projects(&settings.handlers)
    } else {
        None
    };
    let application_handlers = application.is_some().then(|| settings.handlers.clone());
    let projects = match application {
        Some(projects) => projects,
        None => find_projects(&dirs)?,
    };
    let (session_dir, lock) = create_dev_dir(dev_dir).map_err(|error| {
        ActionError::failed(format!("cannot make {}: {error}", dev_dir.display()))
    })?;

    let handlers_dir = if projects.is_empty() {
        &settings.handlers
    } else {
        &session_dir
    };
    settings.use_directory(handlers_dir.clone());
    // Ctrl-C should end `dev` quickly, even while a job runs.
    settings.grace = settings.grace.min(GRACE);
    // `dev` installs module and manifest together, so a short wait is enough.
    settings.handlers_pairing_timeout = Some(MANIFEST_WAIT);
    settings.state_dir = dev_dir.join("state");

    let outbox_policy = if args.take_outbox {
        WhenToDrainOutboxTables::TakingOver
    } else if application_handlers.is_some() || projects.iter().all(HandlerProject::is_webhook) {
        WhenToDrainOutboxTables::IfOwnerAndNotEmptied
    } else {
        WhenToDrainOutboxTables::Never
    };
    let drains_outboxes = outbox_policy != WhenToDrainOutboxTables::Never;
    print_usage_hints(&projects, &settings, drains_outboxes);

    let purpose = BuildPurpose::from_flag(args.release);
    settings.allows_development_builds =
        purpose == BuildPurpose::Development && projects.iter().any(HandlerProject::is_rust);
    settings.fires_schedules = !args.no_schedules;

    // Alerts and the usual port are for unattended runners.
    settings.alerts.after = None;
    settings.http.address = settings.http.address.map(|_| ANY_PORT);
    let certificate = settings
        .http
        .tls
        .as_ref()
        .map(ServerCertificate::load)
        .transpose()
        .map_err(ActionError::usage)?;

    let (event_sender, event_receiver) = mpsc::channel();
    let build_canceller = BuildCanceller::default();
    let last_output = LastOutputTime::default();
    let install_dir = DevHandlersDirectory::new(session_dir, lock, projects.len());

    let forwarder = Arc::new(AttemptEventForwarder(event_sender.clone()));
    let runner = Runner::new(settings.clone())
        .with_observer(Some(forwarder))
        .exporting_traces()
        .draining_outboxes(outbox_policy);
    let shows_link = true;
    let _background_services =
        start_background_threads(runner.status(), settings, certificate, shows_link)?;
    let runner = runner
        .start()
        .map_err(|error| ActionError::failed(format!("{error:#}")))?;

    let runner_thread = spawn_thread("dev-runner", {
        let events = event_sender.clone();
        let source = context.machine.job_source();
        move || {
            let end = supervise_runner(runner, &events, source);
            let _ = events.send(DevSessionEvent::RunnerEnded);
            end
        }
    })?;
    let build_thread = spawn_thread("dev-build", {
        let canceller = build_canceller.clone();
        let last_output = last_output.clone();
        move || {
            builder::run_build_loop(
                projects,
                purpose,
                application_handlers,
                install_dir,
                &canceller,
                &last_output,
                &event_sender,
            )
        }
    })?;

    let mut printer = DevEventPrinter::new(&mut context.out);
    print_until_runner_ends(&mut printer, &event_receiver, &last_output);

    build_canceller.cancel();
    let build_thread_result = build_thread.join();
    // Prints the events that were sent during shutdown.
    while let Ok(event) = event_receiver.try_recv() {
        printer.print_event(event);
    }

    let end = runner_thread
        .join()
        .map_err(|_| ActionError::failed("the runner panicked"))?;
    build_thread_result.map_err(|_| ActionError::failed("the thread that builds panicked"))?;
    runner_exit_code(end)
}

/// Prints events as they arrive, and the logs of running jobs in between.
fn print_until_runner_ends(
    printer: &mut DevEventPrinter<'_>,
    events: &Receiver<DevSessionEvent>,
    last_output: &LastOutputTime,
) {
    loop {
        match events.recv_timeout(LOG_POLL_INTERVAL) {
            Ok(DevSessionEvent::RunnerEnded) | Err(RecvTimeoutError::Disconnected) => return,
            Ok(event) => {
                printer.print_event(event);
                last_output.record_now();
            }
            Err(RecvTimeoutError::Timeout) => printer.print_new_log_lines(),
        }
        printer.flush();
    }
}

fn spawn_thread<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> Result<std::thread::JoinHandle<T>, ActionError> {
    let thread = std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(body);
    thread.map_err(|error| ActionError::failed(format!("cannot start a thread: {error}")))
}

/// The distinct handler projects in `dirs`, or in the working directory.
fn find_projects(dirs: &[PathBuf]) -> Result<Vec<HandlerProject>, ActionError> {
    let working_dir = [PathBuf::from(".")];
    let dirs = if dirs.is_empty() { &working_dir } else { dirs };
    let mut projects: Vec<HandlerProject> = Vec::new();
    for dir in dirs {
        let Some(project) = HandlerProject::find(dir) else {
            return Err(ActionError::usage(format!(
                "{}: expected {PROJECT_DESCRIPTION}: hourhand handler new makes one",
                dir.display()
            )));
        };

        let real_dir = |project: &HandlerProject| fs::canonicalize(&project.dir).ok();
        let is_duplicate = projects
            .iter()
            .any(|other| real_dir(other) == real_dir(&project));
        if !is_duplicate {
            projects.push(project);
        }
    }
    Ok(projects)
}

/// Makes the directory, with a `.gitignore` for all of it and a handlers directory for this session.
fn create_dev_dir(dir: &Path) -> io::Result<(PathBuf, File)> {
    fs::create_dir_all(dir)?;
    let gitignore = dir.join(".gitignore");
    if !gitignore.exists() {
        fs::write(gitignore, "# of hourhand dev\n*\n")?;
    }
    lock_session_dir(dir)
}

/// Prints usage hints to stderr.
fn print_usage_hints(
    projects: &[HandlerProject],
    settings: &RunnerSettings,
    drains_outboxes: bool,
) {
    let names: Vec<String> = projects.iter().map(HandlerProject::name).collect();
    let names = if names.is_empty() {
        settings.handlers.display().to_string()
    } else {
        names.join(", ")
    };
    print_note(&format!("working on {names}; Ctrl-C ends it"));

    let databases = settings.operator.databases.values();
    for database in databases.filter(|database| database.outbox.is_some()) {
        let table = format!("the outbox table of the database {}", database.name);
        print_note(&if drains_outboxes {
            format!("draining {table}, unless another store owns it")
        } else {
            format!("without --take-outbox, dev doesn't drain {table}")
        });
    }

    print_note("to enqueue a job, type KIND PAYLOAD here, or in another terminal:");
    print_note(&format!(
        "  hourhand enqueue KIND PAYLOAD {}",
        store_flags(&settings.store)
    ));
}

/// Reports the runner's handlers and enqueues jobs from stdin, until the runner has ended.
fn supervise_runner(
    mut runner: RunnerHandle,
    events: &Sender<DevSessionEvent>,
    source: String,
) -> anyhow::Result<RunnerExit> {
    if let Some(services) = runner.wait_ready() {
        services
            .io
            .spawn(report_handlers(services.registry.clone(), events.clone()));

        let reader = std::thread::Builder::new().name("dev-typed".to_owned());
        let reader_events = events.clone();
        if let Err(error) =
            reader.spawn(move || stdin_jobs::enqueue_from_stdin(&services, &source, &reader_events))
        {
            let _ = events.send(DevSessionEvent::Note(format!("stdin is not read: {error}")));
        }
    }

    runner.wait()
}

/// Sends the list of handlers now, and after each change of the registry.
async fn report_handlers(
    registry: hourhand_handlers::HandlerRegistry,
    events: Sender<DevSessionEvent>,
) {
    let mut generations = registry.subscribe();
    loop {
        let _ = events.send(DevSessionEvent::HandlersChanged(handler_statuses(
            &registry.snapshot(),
        )));
        if generations.changed().await.is_err() {
            return;
        }
    }
}

fn handler_statuses(snapshot: &HandlersSnapshot) -> Vec<HandlerLoadStatus> {
    let mut statuses = Vec::new();
    for file in &snapshot.files {
        if matches!(
            file.status,
            HandlerFileStatus::Active | HandlerFileStatus::Broken
        ) {
            let sha256 = file.sha256.as_deref().unwrap_or_default();
            statuses.push(HandlerLoadStatus {
                kind: file.kind.clone(),
                short_hash: sha256.chars().take(SHORT_HASH_DIGITS).collect(),
                error: file.error.clone(),
            });
        }
    }
    statuses
}

/// Sends the start and the end of each attempt to the thread that prints.
#[derive(Debug)]
struct AttemptEventForwarder(Sender<DevSessionEvent>);

impl AttemptObserver for AttemptEventForwarder {
    fn on_run_start(&self, job: &ClaimedJob, log: &Arc<JobLog>) {
        let attempt = StartedAttempt {
            lease_token: job.lease.token,
            job_id: job.job.id.to_string(),
            kind: job.job.kind.to_string(),
            number: job.attempt,
            max_attempts: job.max_attempts,
            log: Arc::clone(log),
        };
        let _ = self.0.send(DevSessionEvent::AttemptStarted(attempt));
    }

    fn on_run_end(&self, settlement: &Settlement) {
        let _ = self
            .0
            .send(DevSessionEvent::AttemptEnded(Box::new(settlement.clone())));
    }
}
