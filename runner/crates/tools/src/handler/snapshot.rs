//! `handler snapshot`: makes a module from an engine and a program.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::local::load;
use hourhand_commands::print::output::print_note;
use hourhand_handlers::HandlerRegistryConfig;
use hourhand_sandbox::{InterpreterSnapshotError, sha256_of};
use hourhand_util::private_dir;

/// How long an engine may take to load a program.
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// How long it may take without `--output`: Python compiles all packages of a project that way.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(900);

/// Flags of `handler snapshot`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 done, 1 the program failed, 2 wrong use, or the engine does not load."
)]
pub struct WasmSnapshotArgs {
    /// File of the engine: a handler that also exports `prepare`
    engine: PathBuf,
    /// File of the module [default: write no module, and print the bytes that `prepare` returned]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// Runs `handler snapshot`.
pub(super) fn run(
    context: &mut CommandContext,
    args: &WasmSnapshotArgs,
) -> Result<ExitCode, ActionError> {
    let engine_path = args.engine.display();
    let engine = fs::read(&args.engine)
        .map_err(|error| ActionError::usage(format!("cannot read {engine_path}: {error}")))?;
    let cache_dir =
        hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?.cache_dir;
    let sandbox = load::single_job_sandbox(cache_dir.clone(), context.layers.operator())?;
    let program = read_program(sandbox.memory_bytes_max())?;

    let to_action_error = |error| match error {
        InterpreterSnapshotError::Engine(error) => {
            ActionError::usage(format!("{engine_path}: {error}"))
        }
        InterpreterSnapshotError::Program(text) => ActionError::failed(text),
    };
    if !sandbox.has_cached_code(&engine, &sha256_of(&engine)) {
        print_note(&format!(
            "compiling the engine, which takes up to a minute: {}",
            describe_compile_frequency(cache_dir.as_deref())
        ));
    }

    let timeout = if args.output.is_some() {
        LOAD_TIMEOUT
    } else {
        COMPILE_TIMEOUT
    };
    let prepared = sandbox
        .prepare_snapshot(&engine, &program, timeout, print_note)
        .map_err(to_action_error)?;
    let Some(output) = &args.output else {
        context.out.bytes(&prepared.output);
        return Ok(ExitCode::Done);
    };

    let module = prepared.into_module().map_err(to_action_error)?;
    let bytes = module.len() as u64;
    let bytes_max = HandlerRegistryConfig::new(PathBuf::new()).module_bytes_max;
    if bytes > bytes_max {
        return Err(ActionError::failed(format!(
            "the module would have {bytes} bytes, and runners load at most {bytes_max}: use fewer packages or files"
        )));
    }

    private_dir::write_atomically(output, &module, |_| Ok(())).map_err(|error| {
        ActionError::failed(format!("cannot write {}: {error}", output.display()))
    })?;
    if context.out.is_json() {
        context
            .out
            .json_line(&serde_json::json!({"file": output.display().to_string(), "bytes": bytes}));
    }
    Ok(ExitCode::Done)
}

fn describe_compile_frequency(cache_dir: Option<&Path>) -> String {
    let Some(dir) = cache_dir else {
        return "this happens at each build, as there is no cache_dir".to_owned();
    };

    match private_dir::check(dir) {
        Ok(_) => "this happens once on a machine".to_owned(),
        Err(error) => format!(
            "this happens at each build, as the cache {} can't be used ({error})",
            dir.display()
        ),
    }
}

/// Reads the program, which must fit into the engine's memory.
fn read_program(bytes_max: u64) -> Result<Vec<u8>, ActionError> {
    let mut program = Vec::new();
    let read = io::stdin()
        .lock()
        .take(bytes_max + 1)
        .read_to_end(&mut program);
    read.map_err(|error| {
        ActionError::usage(format!("cannot read the program from stdin: {error}"))
    })?;

    if program.len() as u64 > bytes_max {
        return Err(ActionError::usage(format!(
            "the program has more than the {bytes_max} bytes of a handler's memory: use fewer packages or files"
        )));
    }
    Ok(program)
}
