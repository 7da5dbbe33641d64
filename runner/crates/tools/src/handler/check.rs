//! `handler check`: checks whether a module would load, and what it serves and needs. It is loaded as in a runner.

use std::path::Path;

use hourhand_admin::json::grants_out::{HandlerGrantsOut, HandlerLimitsOut, summarize_grants};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::local::cargo::BuildPurpose;
use hourhand_commands::local::load::ModuleAndManifestPaths;
use hourhand_commands::local::modules::build_or_find;
use hourhand_commands::print::output::{StdoutPrinter, escape_line, print_note};
use hourhand_config::HandlerDirs;
use hourhand_core::names::Name;
use hourhand_handlers::HandlerVersionCache;
use hourhand_handlers::manifest::EffectiveHandlerSettings;
use hourhand_handlers::survey::HandlersDirSurvey;
use hourhand_handlers::which_serves::ServingVersionSource;
use hourhand_sandbox::{
    CompilationInfo, HandlerFileFormat, HandlerMetadata, ModuleEntryPoint, RequestedGrants,
    WasmEncoding,
};
use serde::Serialize;

use super::checker::{CheckedModule, ModuleChecker, is_webhook_file};

/// The width of the report's first column.
const LABEL_WIDTH: usize = 11;

/// The report of `handler check`.
#[derive(Debug, Serialize)]
struct ModuleCheckOut<'a> {
    file: String,
    manifest: Option<String>,
    ok: bool,
    error: Option<String>,
    sha256: &'a str,
    size_bytes: u64,
    /// `core`, `component`, `sql`, `webhook`, or `null` if it is none of them.
    form: Option<&'static str>,
    /// `handler`, `command`, or `null` if it is neither.
    role: Option<&'static str>,
    interface: Option<&'a str>,
    kinds: Vec<String>,
    handlers: Vec<HandlerDeclarationOut<'a>>,
    /// Limits and grants of each kind, from module, manifest and operator limits.
    gets: Vec<KindLimitsAndGrantsOut<'a>>,
    memory_bytes_initial: Option<u64>,
    /// `null` if it does not load.
    needs: Option<ModuleResourceNeedsOut>,
    imports: &'a [String],
    exports: &'a [String],
    producers: &'a [String],
    /// Reasons why it would not serve from the handlers directory.
    notes: Vec<String>,
    /// Problems that may make its jobs misbehave.
    warnings: Vec<String>,
}

/// Limits and grants of a kind.
#[derive(Debug, Serialize)]
struct KindLimitsAndGrantsOut<'a> {
    kind: &'a str,
    limits: HandlerLimitsOut,
    max_attempts: u32,
    grants: HandlerGrantsOut<'a>,
    notes: &'a [String],
    /// The schedule of the kind, if it has one.
    schedule: Option<KindScheduleOut<'a>>,
    #[serde(skip)]
    grants_summary: String,
}

/// The schedule that a module has for a kind.
#[derive(Debug, Serialize)]
struct KindScheduleOut<'a> {
    cron: &'a str,
    tz: &'a str,
    words: String,
    warnings: Vec<String>,
}

impl<'a> From<&'a (Name, EffectiveHandlerSettings)> for KindLimitsAndGrantsOut<'a> {
    fn from(entry: &'a (Name, EffectiveHandlerSettings)) -> Self {
        let (kind, effective) = entry;
        let schedule = effective.schedule.as_ref().map(|schedule| {
            let description = schedule.times().map(|times| times.describe());
            let warnings = schedule
                .times()
                .map(|times| times.warnings(hourhand_core::clock::wall_ms(), None));
            KindScheduleOut {
                cron: &schedule.cron,
                tz: &schedule.tz,
                words: description.unwrap_or_default(),
                warnings: warnings.unwrap_or_default(),
            }
        });

        Self {
            kind: kind.as_str(),
            limits: HandlerLimitsOut::new(
                &effective.limits,
                effective.concurrency,
                effective.weight,
                &effective.fleet,
            ),
            max_attempts: effective.max_attempts,
            grants: HandlerGrantsOut::from(&effective.grants),
            notes: &effective.notes,
            schedule,
            grants_summary: summarize_grants(&effective.grants),
        }
    }
}

/// The time to compile the module, and what each job needs from the pool of a runner.
#[derive(Debug, Serialize)]
struct ModuleResourceNeedsOut {
    compile_ms: u64,
    memories: u32,
    tables: u32,
    table_elements: u64,
}

impl From<&CompilationInfo> for ModuleResourceNeedsOut {
    fn from(build: &CompilationInfo) -> Self {
        Self {
            // A module from the cache has no compile time. Only an engine comes from there.
            compile_ms: build.compile_ms.unwrap_or_default(),
            memories: build.memories,
            tables: build.tables,
            table_elements: build.table_elements,
        }
    }
}

/// What a module declares for a handler; `null` for the default.
#[derive(Debug, Serialize)]
struct HandlerDeclarationOut<'a> {
    kind: &'a str,
    timeout_ms: Option<u64>,
    max_attempts: Option<u32>,
    backoff_base_ms: Option<u64>,
    backoff_max_ms: Option<u64>,
    keep_results: bool,
    steps: bool,
    asks: RequestedGrantsOut<'a>,
}

/// The memory and grants that a module asks for; `null` for each that it does not declare.
#[derive(Debug, Serialize)]
struct RequestedGrantsOut<'a> {
    memory_bytes: Option<u64>,
    http: Option<Vec<String>>,
    env: Option<&'a [String]>,
    secrets: Option<&'a [String]>,
    state: Option<bool>,
    enqueue: Option<&'a [String]>,
}

impl<'a> From<&'a RequestedGrants> for RequestedGrantsOut<'a> {
    fn from(requested: &'a RequestedGrants) -> Self {
        Self {
            memory_bytes: requested.memory_bytes,
            http: requested
                .http
                .as_ref()
                .map(|http| http.iter().map(ToString::to_string).collect()),
            env: requested.env.as_deref(),
            secrets: requested.secrets.as_deref(),
            state: requested.state,
            enqueue: requested.enqueue.as_deref(),
        }
    }
}

impl RequestedGrantsOut<'_> {
    /// The requested memory and grants in one line. Empty if the module asks for nothing.
    fn summary(&self) -> String {
        let list = |key: &str, items: &[String]| format!("{key} {}", items.join(", "));
        let parts = [
            self.memory_bytes
                .map(|bytes| format!("memory {} MiB", bytes >> 20)),
            self.http.as_deref().map(|http| list("http", http)),
            self.env.map(|env| list("env", env)),
            self.secrets.map(|secrets| list("secrets", secrets)),
            self.state
                .map(|state| if state { "state" } else { "no state" }.to_owned()),
            self.enqueue.map(|kinds| list("enqueue", kinds)),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }
}

impl<'a> From<&'a HandlerMetadata> for HandlerDeclarationOut<'a> {
    fn from(declared: &'a HandlerMetadata) -> Self {
        Self {
            kind: declared.kind.as_str(),
            timeout_ms: declared.timeout_ms,
            max_attempts: declared.max_attempts,
            backoff_base_ms: declared.backoff.map(|backoff| backoff.base_ms),
            backoff_max_ms: declared.backoff.map(|backoff| backoff.max_ms),
            keep_results: declared.keep_results,
            steps: declared.steps,
            asks: RequestedGrantsOut::from(&declared.requested),
        }
    }
}

/// Checks a module, or those of a project. If a runner would refuse one, the exit code is that of invalid input.
pub(super) fn run(context: &mut CommandContext, path: &Path) -> Result<ExitCode, ActionError> {
    let mut checker = ModuleChecker::default();
    let mut exit_code = ExitCode::Done;

    for (index, artifact) in build_or_find(path, BuildPurpose::Release)?
        .iter()
        .enumerate()
    {
        if index > 0 && !context.out.is_json() {
            context.out.line("");
        }

        let checked = checker.check(context, artifact)?;
        if report(context, artifact, checked) != ExitCode::Done {
            exit_code = ExitCode::Usage;
        }
    }
    Ok(exit_code)
}

/// Prints the report on one module with one manifest.
fn report(
    context: &mut CommandContext,
    artifact: &ModuleAndManifestPaths,
    checked: CheckedModule,
) -> ExitCode {
    let file = &artifact.module;
    let check = checked.report;
    let is_webhook = is_webhook_file(file);

    let mut notes = serving_obstacles(context, file, &check.kinds);
    notes.extend(checked.secret_notes);

    let inspection = &check.inspection;
    let report = ModuleCheckOut {
        file: file.display().to_string(),
        manifest: artifact
            .manifest
            .as_ref()
            .map(|path| path.display().to_string()),
        ok: check.refusal.is_none(),
        error: check.refusal,
        sha256: &inspection.sha256,
        size_bytes: inspection.size_bytes,
        form: match inspection.encoding {
            _ if HandlerFileFormat::from_path(file) == Some(HandlerFileFormat::Sql) => Some("sql"),
            _ if is_webhook => Some("webhook"),
            Some(WasmEncoding::Core) => Some("core"),
            Some(WasmEncoding::Component) => Some("component"),
            None => None,
        },
        role: inspection.role.map(|role| match role {
            ModuleEntryPoint::Handler => "handler",
            ModuleEntryPoint::Command => "command",
        }),
        interface: inspection.interface.as_deref(),
        kinds: check.kinds.iter().map(ToString::to_string).collect(),
        handlers: inspection
            .declared
            .iter()
            .map(HandlerDeclarationOut::from)
            .collect(),
        gets: check
            .effective
            .iter()
            .map(KindLimitsAndGrantsOut::from)
            .collect(),
        memory_bytes_initial: inspection.memory_bytes_initial,
        needs: inspection
            .compilation
            .as_ref()
            .map(ModuleResourceNeedsOut::from),
        imports: &inspection.imports,
        exports: &inspection.exports,
        producers: &inspection.producers,
        notes,
        warnings: check.warnings,
    };

    if context.out.is_json() {
        context.out.json_line(&report);
    } else {
        print_report(&mut context.out, &report);
    }

    match &report.error {
        None => ExitCode::Done,
        Some(error) => {
            print_note(&format!(
                "error: {}: {}",
                escape_line(&report.file),
                escape_line(error)
            ));
            ExitCode::Usage
        }
    }
}

/// Finds what keeps a module in the handlers directory from serving its kinds: a pin, or another module.
pub(super) fn serving_obstacles(
    context: &CommandContext,
    file: &Path,
    kinds: &[Name],
) -> Vec<String> {
    let Ok(HandlerDirs {
        handlers: dir,
        cache_dir,
    }) = hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)
    else {
        return Vec::new();
    };
    if !is_directly_in(file, &dir) {
        return Vec::new();
    }

    let versions = cache_dir
        .as_deref()
        .map(|cache| HandlerVersionCache::for_directory(cache, &dir).read_only());
    let Ok(survey) = HandlersDirSurvey::read(&dir, versions, None) else {
        return Vec::new();
    };
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let Some(index) = survey.modules.iter().position(|name| name.stem == stem) else {
        return Vec::new();
    };

    let decision = survey.decide();
    let mut notes = Vec::new();
    if survey.modules[index].pin.is_some() {
        notes.push(match decision.sources[index] {
            Some(ServingVersionSource::Pin) => {
                "it is pinned: the pinned version serves, not the one in the directory".to_owned()
            }
            _ => "the pinned version cannot serve: the last version keeps serving, if there is one"
                .to_owned(),
        });
    }
    if survey.modules[index].rolled_back_in_directory().is_some() {
        notes.push(
            "it was rolled back: it does not serve until `hourhand handler unpin`".to_owned(),
        );
    }
    if decision.sources[index] == Some(ServingVersionSource::Promoted) {
        notes.push(
            "a promoted candidate serves in its place, until the directory gets another module"
                .to_owned(),
        );
    }

    for kind in kinds {
        if let Some(serving_index) = decision.serving_module_index(kind)
            && serving_index != index
        {
            let server = survey.module_file(&survey.modules[serving_index].stem);
            notes.push(format!(
                "kind {kind} is already served by {}",
                server.display()
            ));
        }
    }
    notes
}

/// Whether the parent of `file` is `dir`, once links are resolved.
fn is_directly_in(file: &Path, dir: &Path) -> bool {
    let canonical = |dir: &Path| {
        let dir = if dir == Path::new("") {
            Path::new(".")
        } else {
            dir
        };
        std::fs::canonicalize(dir).ok()
    };

    let parent = file.parent().and_then(canonical);
    parent.is_some() && parent == canonical(dir)
}

fn describe_execution(report: &ModuleCheckOut<'_>) -> String {
    match (report.role, report.interface) {
        _ if report.form == Some("sql") => "statements, with :names from the payload".to_owned(),
        _ if report.form == Some("webhook") => "a signed POST to the application".to_owned(),
        (Some("command"), _) => {
            "command (payload on stdin, result on stdout, exit code)".to_owned()
        }
        (_, Some(version)) => format!("handler of hourhand:job@{version}"),
        _ => "nothing".to_owned(),
    }
}

/// A line of the report: its label and its text.
type LabelledText = (&'static str, String);

fn print_report(out: &mut StdoutPrinter, report: &ModuleCheckOut<'_>) {
    let mut fields = vec![
        ("file", report.file.clone()),
        ("loads", if report.ok { "yes" } else { "no" }.to_owned()),
        ("kinds", report.kinds.join(", ")),
        ("form", report.form.unwrap_or("not WebAssembly").to_owned()),
        ("runs as", describe_execution(report)),
        ("size", format!("{} bytes", report.size_bytes)),
        ("sha256", report.sha256.to_owned()),
    ];
    if let Some(manifest) = &report.manifest {
        fields.push(("manifest", manifest.clone()));
    }
    if let Some(bytes) = report.memory_bytes_initial {
        fields.push(("memory", format!("{} KiB at the start", bytes >> 10)));
    }
    if let Some(ModuleResourceNeedsOut {
        compile_ms,
        memories,
        tables,
        table_elements,
    }) = &report.needs
    {
        let in_pool =
            format!("memories {memories}, tables {tables}, table elements {table_elements}");
        fields.push(("pool", in_pool));
        fields.push(("compiled in", format!("{compile_ms} ms")));
    }

    for handler in &report.handlers {
        fields.extend(declaration_fields(handler));
    }
    for effective in &report.gets {
        fields.extend(limit_and_grant_fields(effective));
    }
    fields.extend(report.warnings.iter().map(|text| ("warning", text.clone())));
    fields.extend(report.notes.iter().map(|text| ("note", text.clone())));

    for (name, list) in [
        ("producers", report.producers),
        ("imports", report.imports),
        ("exports", report.exports),
    ] {
        if !list.is_empty() {
            fields.push((name, list.join(", ")));
        }
    }

    let fields = fields
        .into_iter()
        .map(|(name, text)| (name, escape_line(&text)));
    out.fields(LABEL_WIDTH, fields);
}

/// The lines for what a module declares about one handler.
fn declaration_fields(handler: &HandlerDeclarationOut<'_>) -> Vec<LabelledText> {
    let or_default = |value: Option<String>| value.unwrap_or_else(|| "default".to_owned());
    let kind = handler.kind;
    let steps = if handler.steps {
        "steps, each with "
    } else {
        ""
    };
    let timeout = or_default(handler.timeout_ms.map(|ms| format!("{ms} ms")));
    let attempts = or_default(handler.max_attempts.map(|count| count.to_string()));

    let summary = format!("{kind}: {steps}timeout {timeout}, attempts {attempts}");
    let mut fields = vec![("handler", summary)];

    let requested = handler.asks.summary();
    if !requested.is_empty() {
        fields.push(("asks for", requested));
    }
    fields
}

/// The lines for the limits, grants and schedule that a kind gets.
fn limit_and_grant_fields(effective: &KindLimitsAndGrantsOut<'_>) -> Vec<LabelledText> {
    let kind = effective.kind;
    let grants = if effective.grants_summary.is_empty() {
        "nothing"
    } else {
        &effective.grants_summary
    };
    let summary = format!(
        "{kind}: timeout {} ms, memory {} MiB, attempts {}; reaches {grants}",
        effective.limits.timeout_ms,
        effective.limits.memory_bytes >> 20,
        effective.max_attempts
    );

    let mut fields = vec![("gets", summary)];
    if let Some(fleet) = &effective.limits.fleet {
        fields.push(("all runners", format!("{kind}: {fleet}")));
    }
    if let Some(KindScheduleOut {
        cron,
        tz,
        words,
        warnings,
    }) = &effective.schedule
    {
        fields.push(("fires", format!("{kind}: {words} ({cron}, {tz})")));
        fields.extend(warnings.iter().map(|text| ("warning", text.clone())));
    }
    fields.extend(effective.notes.iter().map(|text| ("note", text.clone())));
    fields
}
