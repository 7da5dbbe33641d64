//! `handler check`: checks whether a module would load, and what it serves and needs. It is loaded as in a runner.

use std::collections::BTreeMap;
use std::path::Path;

use hourhand_admin::json::grants_out::{GrantsOut, LimitsOut, in_short};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::Context;
use hourhand_commands::print::output::{Out, note, plain};
use hourhand_core::names::Name;
use hourhand_handlers::manifest::{Effective, Operator};
use hourhand_handlers::survey::Survey;
use hourhand_handlers::which_serves::Source;
use hourhand_handlers::{FileCheck, RegistryConfig, Versions, check_file};
use hourhand_sandbox::grants::SecretText;
use hourhand_sandbox::{Asks, Build, Form, Format, HandlerMetadata, Role};
use serde::Serialize;

/// The answer of `handler check`.
#[derive(Debug, Serialize)]
struct CheckOut<'a> {
    file: String,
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
    handlers: Vec<DeclaredOut<'a>>,
    /// Limits and grants of each kind, from module, manifest and operator limits.
    gets: Vec<GetsOut<'a>>,
    memory_bytes_initial: Option<u64>,
    /// `null` if it does not load.
    needs: Option<NeedsOut>,
    imports: &'a [String],
    exports: &'a [String],
    producers: &'a [String],
    /// Reasons why it would not serve from the handlers directory.
    notes: Vec<String>,
    /// What may make its jobs do the wrong thing.
    warnings: Vec<String>,
}

/// Limits and grants of a kind.
#[derive(Debug, Serialize)]
struct GetsOut<'a> {
    kind: &'a str,
    limits: LimitsOut,
    max_attempts: u32,
    grants: GrantsOut<'a>,
    notes: &'a [String],
    /// The schedule of the kind, if it has one.
    schedule: Option<FiresOut<'a>>,
    #[serde(skip)]
    grants_in_short: String,
}

/// The schedule that a module has for a kind.
#[derive(Debug, Serialize)]
struct FiresOut<'a> {
    cron: &'a str,
    tz: &'a str,
    words: String,
    warnings: Vec<String>,
}

impl<'a> From<&'a (Name, Effective)> for GetsOut<'a> {
    fn from((kind, effective): &'a (Name, Effective)) -> Self {
        Self {
            kind: kind.as_str(),
            limits: LimitsOut::new(
                &effective.limits,
                effective.concurrency,
                effective.weight,
                &effective.fleet,
            ),
            max_attempts: effective.max_attempts,
            grants: GrantsOut::from(&effective.grants),
            notes: &effective.notes,
            schedule: effective.schedule.as_ref().map(|schedule| FiresOut {
                cron: &schedule.cron,
                tz: &schedule.tz,
                words: schedule
                    .times()
                    .map(|times| times.in_words())
                    .unwrap_or_default(),
                warnings: schedule
                    .times()
                    .map(|times| times.surprises(hourhand_core::clock::wall_ms(), None))
                    .unwrap_or_default(),
            }),
            grants_in_short: in_short(&effective.grants),
        }
    }
}

/// The time to compile the module, and what each job needs from the pool of a runner.
#[derive(Debug, Serialize)]
struct NeedsOut {
    compile_ms: u64,
    memories: u32,
    tables: u32,
    table_elements: u64,
}

impl From<&Build> for NeedsOut {
    fn from(build: &Build) -> Self {
        let Build {
            compile_ms,
            memories,
            tables,
            table_elements,
        } = *build;
        // Only an engine comes from the cache.
        Self {
            compile_ms: compile_ms.unwrap_or_default(),
            memories,
            tables,
            table_elements,
        }
    }
}

/// What a module declares for a handler; `null` for the default.
#[derive(Debug, Serialize)]
struct DeclaredOut<'a> {
    kind: &'a str,
    timeout_ms: Option<u64>,
    max_attempts: Option<u32>,
    backoff_base_ms: Option<u64>,
    backoff_max_ms: Option<u64>,
    keep_results: bool,
    steps: bool,
    asks: AsksOut<'a>,
}

/// The memory and grants that a module asks for; `null` for each that it does not declare.
#[derive(Debug, Serialize)]
struct AsksOut<'a> {
    memory_bytes: Option<u64>,
    http: Option<Vec<String>>,
    env: Option<&'a [String]>,
    secrets: Option<&'a [String]>,
    state: Option<bool>,
    enqueue: Option<&'a [String]>,
}

impl<'a> From<&'a Asks> for AsksOut<'a> {
    fn from(asks: &'a Asks) -> Self {
        Self {
            memory_bytes: asks.memory_bytes,
            http: asks
                .http
                .as_ref()
                .map(|http| http.iter().map(ToString::to_string).collect()),
            env: asks.env.as_deref(),
            secrets: asks.secrets.as_deref(),
            state: asks.state,
            enqueue: asks.enqueue.as_deref(),
        }
    }
}

impl AsksOut<'_> {
    /// The requested memory and grants in one line. Empty if the module asks for nothing.
    fn in_short(&self) -> String {
        let list = |key: &str, of: &[String]| format!("{key} {}", of.join(", "));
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

impl<'a> From<&'a HandlerMetadata> for DeclaredOut<'a> {
    fn from(declared: &'a HandlerMetadata) -> Self {
        Self {
            kind: declared.kind.as_str(),
            timeout_ms: declared.timeout_ms,
            max_attempts: declared.max_attempts,
            backoff_base_ms: declared.backoff.map(|b| b.base_ms),
            backoff_max_ms: declared.backoff.map(|b| b.max_ms),
            keep_results: declared.keep_results,
            steps: declared.steps,
            asks: AsksOut::from(&declared.asks),
        }
    }
}

/// Checks a module. If a runner would refuse it, the exit code is that of invalid input.
pub(super) fn run(context: &mut Context, file: &Path) -> Result<ExitCode, ActionError> {
    let bytes = read(file)?;
    let settings = context.layers.operator();
    // Settings without any database are most likely not those of a runner.
    let mut operator = Operator {
        is_offline: settings.databases.is_empty(),
        is_of_releases: hourhand_config::DeploySettings::resolve(&context.layers)?.is_from_store(),
        ..hourhand_config::setup::operator_without_secrets(settings)
    };
    let is_webhook =
        Format::of_file(file) == Some(Format::Webhook) && hourhand_handlers::is_webhook(file);
    // The secret is most of what can be wrong with a webhook. The runner's environment may have one that is missing here.
    let mut unread = BTreeMap::new();
    for (name, (source, _)) in settings.secrets.iter().filter(|_| is_webhook) {
        match source.read() {
            Ok(text) => {
                _ = operator
                    .secrets
                    .insert(name.clone(), Some(SecretText(text)))
            }
            Err(why) => {
                _ = unread.insert(
                    name,
                    format!("a runner does not start without the secret {name}: {why}"),
                )
            }
        }
    }
    let cache_dir = hourhand_config::handlers(&context.layers, &context.machine)
        .ok()
        .and_then(|(_, dir)| dir);
    let FileCheck {
        inspection,
        kinds,
        effective,
        refusal: error,
        warnings,
    } = check_file(
        file,
        &bytes,
        &operator,
        hourhand_config::setup::memory_bytes_max(settings),
        cache_dir.as_deref(),
    );
    let mut notes = in_its_way(context, file, &kinds);
    let secrets = effective
        .iter()
        .flat_map(|(_, effective)| &effective.grants.secrets);
    notes.extend(secrets.filter_map(|secret| unread.remove(&secret.name)));
    let answer = CheckOut {
        file: file.display().to_string(),
        ok: error.is_none(),
        error,
        sha256: &inspection.sha256,
        size_bytes: inspection.size_bytes,
        form: match inspection.form {
            _ if Format::of_file(file) == Some(Format::Sql) => Some("sql"),
            _ if is_webhook => Some("webhook"),
            Some(Form::Core) => Some("core"),
            Some(Form::Component) => Some("component"),
            None => None,
        },
        role: inspection.role.map(|role| match role {
            Role::Handler => "handler",
            Role::Command => "command",
        }),
        interface: inspection.interface.as_deref(),
        kinds: kinds.iter().map(ToString::to_string).collect(),
        handlers: inspection.declared.iter().map(DeclaredOut::from).collect(),
        gets: effective.iter().map(GetsOut::from).collect(),
        memory_bytes_initial: inspection.memory_bytes_initial,
        needs: inspection.build.as_ref().map(NeedsOut::from),
        imports: &inspection.imports,
        exports: &inspection.exports,
        producers: &inspection.producers,
        notes,
        warnings,
    };
    if context.out.json() {
        context.out.value(&answer);
    } else {
        show(&mut context.out, &answer);
    }
    match &answer.error {
        None => Ok(ExitCode::Done),
        Some(error) => {
            note(&format!("error: {}: {}", plain(&answer.file), plain(error)));
            Ok(ExitCode::Usage)
        }
    }
}

/// Finds what keeps a module in the handlers directory from serving its kinds: a pin, or another module.
fn in_its_way(context: &Context, file: &Path, kinds: &[Name]) -> Vec<String> {
    let Ok((dir, cache_dir)) = hourhand_config::handlers(&context.layers, &context.machine) else {
        return Vec::new();
    };
    let real = |dir: &Path| {
        std::fs::canonicalize(if dir == Path::new("") {
            Path::new(".")
        } else {
            dir
        })
        .ok()
    };
    let lies_there = file
        .parent()
        .and_then(real)
        .is_some_and(|parent| real(&dir) == Some(parent));
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let versions = cache_dir
        .as_deref()
        .map(|cache| Versions::of_folder(cache, &dir).read_only());
    let survey = lies_there
        .then(|| Survey::of(&dir, versions, None).ok())
        .flatten();
    let Some(survey) = survey else {
        return Vec::new();
    };
    let Some(place) = survey.names.iter().position(|name| name.stem == stem) else {
        return Vec::new();
    };
    let decision = survey.decide();
    let mut notes = Vec::new();
    if survey.names[place].pin.is_some() {
        notes.push(match decision.sources[place] {
            Some(Source::Pin) => {
                "it is pinned: the pinned version serves, not the one in the directory".to_owned()
            }
            _ => "the pinned version cannot serve: the last version keeps serving, if there is one"
                .to_owned(),
        });
    }
    if survey.names[place].rolled_back_in_folder().is_some() {
        notes.push(
            "it was rolled back: it does not serve until `hourhand handler unpin`".to_owned(),
        );
    }
    if decision.sources[place] == Some(Source::Promoted) {
        notes.push(
            "a promoted candidate serves in its place, until the directory gets another module"
                .to_owned(),
        );
    }
    for kind in kinds {
        if let Some(server) = decision.server(kind).filter(|server| *server != place) {
            let server = survey.file(&survey.names[server].stem);
            notes.push(format!(
                "kind {kind} is already served by {}",
                server.display()
            ));
        }
    }
    notes
}

fn read(file: &Path) -> Result<Vec<u8>, ActionError> {
    let shown = file.display();
    let unreadable =
        |error: std::io::Error| ActionError::usage(format!("cannot read {shown}: {error}"));
    let facts = std::fs::metadata(file).map_err(unreadable)?;
    if !facts.is_file() {
        return Err(ActionError::usage(format!(
            "cannot read {shown}: not a file"
        )));
    }
    let bytes_max = RegistryConfig::new(Default::default()).module_bytes_max;
    if facts.len() > bytes_max {
        let mib = bytes_max >> 20;
        let message = format!(
            "{shown}: expected at most {bytes_max} bytes ({mib} MiB), got {}",
            facts.len()
        );
        return Err(ActionError::usage(message));
    }
    std::fs::read(file).map_err(unreadable)
}

fn runs_as(answer: &CheckOut<'_>) -> String {
    match (answer.role, answer.interface) {
        _ if answer.form == Some("sql") => "statements, with :names from the payload".to_owned(),
        _ if answer.form == Some("webhook") => "a signed POST to the application".to_owned(),
        (Some("command"), _) => {
            "command (payload on stdin, result on stdout, exit code)".to_owned()
        }
        (_, Some(version)) => format!("handler of hourhand:job@{version}"),
        _ => "nothing".to_owned(),
    }
}

fn show(out: &mut Out, answer: &CheckOut<'_>) {
    let mut fields = vec![
        ("file", answer.file.clone()),
        ("loads", if answer.ok { "yes" } else { "no" }.to_owned()),
        ("kinds", answer.kinds.join(", ")),
        ("form", answer.form.unwrap_or("not WebAssembly").to_owned()),
        ("runs as", runs_as(answer)),
        ("size", format!("{} bytes", answer.size_bytes)),
        ("sha256", answer.sha256.to_owned()),
    ];
    if let Some(bytes) = answer.memory_bytes_initial {
        fields.push(("memory", format!("{} KiB at the start", bytes >> 10)));
    }
    if let Some(NeedsOut {
        compile_ms,
        memories,
        tables,
        table_elements,
    }) = &answer.needs
    {
        let in_pool =
            format!("memories {memories}, tables {tables}, table elements {table_elements}");
        fields.push(("pool", in_pool));
        fields.push(("compiled in", format!("{compile_ms} ms")));
    }
    for handler in &answer.handlers {
        let or_default = |value: Option<String>| value.unwrap_or_else(|| "default".to_owned());
        fields.push((
            "handler",
            format!(
                "{}: {}timeout {}, attempts {}",
                handler.kind,
                if handler.steps {
                    "steps, each with "
                } else {
                    ""
                },
                or_default(handler.timeout_ms.map(|ms| format!("{ms} ms"))),
                or_default(handler.max_attempts.map(|n| n.to_string()))
            ),
        ));
        let asks = handler.asks.in_short();
        if !asks.is_empty() {
            fields.push(("asks for", asks));
        }
    }
    for gets in &answer.gets {
        let LimitsOut {
            timeout_ms,
            memory_bytes,
            ..
        } = &gets.limits;
        let reach = if gets.grants_in_short.is_empty() {
            "nothing"
        } else {
            &gets.grants_in_short
        };
        fields.push((
            "gets",
            format!(
                "{}: timeout {timeout_ms} ms, memory {} MiB, attempts {}; reaches {reach}",
                gets.kind,
                memory_bytes >> 20,
                gets.max_attempts
            ),
        ));
        if let Some(fleet) = &gets.limits.fleet {
            fields.push(("all runners", format!("{}: {fleet}", gets.kind)));
        }
        if let Some(FiresOut {
            cron,
            tz,
            words,
            warnings,
        }) = &gets.schedule
        {
            fields.push(("fires", format!("{}: {words} ({cron}, {tz})", gets.kind)));
            fields.extend(warnings.iter().map(|text| ("warning", text.clone())));
        }
        fields.extend(gets.notes.iter().map(|text| ("note", text.clone())));
    }
    fields.extend(answer.warnings.iter().map(|text| ("warning", text.clone())));
    fields.extend(answer.notes.iter().map(|text| ("note", text.clone())));
    for (name, list) in [
        ("producers", answer.producers),
        ("imports", answer.imports),
        ("exports", answer.exports),
    ] {
        if !list.is_empty() {
            fields.push((name, list.join(", ")));
        }
    }
    out.fields(
        11,
        fields.into_iter().map(|(name, text)| (name, plain(&text))),
    );
}
