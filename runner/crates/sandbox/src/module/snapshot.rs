//! Makes a handler from an interpreter (an *engine*) and a program: the engine loads the program,
//! and a snapshot of its memory is kept.
//!
//! An engine is a handler with one more export,
//! `prepare: func(program: list<u8>) -> result<list<u8>, string>`. Only its memory is kept, so it
//! must leave its globals and tables as it found them. A start function runs again in each job. The
//! engine can't hold a handle of the host, because each import that returns one fails.

use std::time::Duration;

use hourhand_core::clock;
use hourhand_util::units::exact_size;
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, Instance, Linker, Val, WasmList};
use wasmtime::{Store, StoreLimits, StoreLimitsBuilder, Trap, UpdateDeadline, bail};

use super::code::CompiledCode;
use super::code_store::LinkableCode;
use super::handler_metadata;
use super::image::{IMAGE_IMPORT, READ_MEMORY_EXPORT, SplitInterpreterComponent};
use super::module_info::HANDLERS_SECTION;
use crate::limits::engine::TABLE_ELEMENTS_MAX;
use crate::{ModuleLoadError, Sandbox};

/// The most random bytes of one call.
const RANDOM_BYTES_MAX: u64 = 1 << 20;

/// Why there is no snapshot.
#[derive(Debug, thiserror::Error)]
pub enum InterpreterSnapshotError {
    /// The file is no engine that this sandbox can run.
    #[error("{0}")]
    Engine(#[from] ModuleLoadError),
    /// The program failed, or declared invalid handlers. The text is the program's, and may have several lines.
    #[error("{0}")]
    Program(String),
}

/// An engine that has prepared a program.
pub struct PreparedInterpreter<'a> {
    /// What `prepare` returned.
    pub output: Vec<u8>,
    component: SplitInterpreterComponent<'a>,
    store: Store<StoreLimits>,
    instance: Instance,
    memory_bytes_max: u64,
}

/// Instantiates the interpreter in `bytes`, and calls its export `prepare` with the program.
pub(crate) fn prepare<'a>(
    sandbox: &Sandbox,
    bytes: &'a [u8],
    program: &[u8],
    time_max: Duration,
    log: fn(&str),
) -> Result<PreparedInterpreter<'a>, InterpreterSnapshotError> {
    let no_engine =
        |reason: String| ModuleLoadError::Refused(format!("it is no engine: {reason}")).sanitised();
    let wrong_shape =
        || no_engine("expected the component of an interpreter, with one memory".to_owned());

    let (info, _) = sandbox.loader.read_and_check(bytes)?;
    if !info.declared?.is_empty() {
        return Err(no_engine("it has handlers already".to_owned()).into());
    }

    let engine = SplitInterpreterComponent::parse(bytes).ok_or_else(wrong_shape)?;
    let linkable = sandbox.loader.code.for_interpreter(&engine)?;
    sandbox.trim_cache();
    let LinkableCode {
        code,
        image: Some(image),
        ..
    } = linkable
    else {
        return Err(wrong_shape().into());
    };
    let CompiledCode::Component(component) = &*code else {
        return Err(wrong_shape().into());
    };

    let _tick_guard = sandbox.shared.ticker.register_guest();
    let memory_bytes_max = sandbox.memory_bytes_max;
    let mut store = limited_store(component.engine(), memory_bytes_max, time_max);
    let instance = build_time_linker(component, &image, log)
        .and_then(|linker| linker.instantiate(&mut store, component))
        .map_err(|error| no_engine(format!("{error:#}")))?;

    let prepare = instance
        .get_typed_func::<(&[u8],), (Result<Vec<u8>, String>,)>(&mut store, "prepare")
        .map_err(|error| no_engine(format!("prepare: {error:#}")))?;
    let (output,) = prepare
        .call(&mut store, (program,))
        .map_err(|error| explain_trap(&error, memory_bytes_max))?;
    let output = output.map_err(InterpreterSnapshotError::Program)?;

    Ok(PreparedInterpreter {
        output,
        component: engine,
        store,
        instance,
        memory_bytes_max,
    })
}

/// A store whose guest traps after `time_max`.
fn limited_store(
    engine: &wasmtime::Engine,
    memory_bytes_max: u64,
    time_max: Duration,
) -> Store<StoreLimits> {
    let limits = StoreLimitsBuilder::new()
        .memory_size(memory_bytes_max as usize)
        .table_elements(TABLE_ELEMENTS_MAX);
    let mut store = Store::new(engine, limits.build());
    store.limiter(|limits| limits);
    store.set_hostcall_fuel(usize::MAX);

    let started_at = clock::monotonic();
    store.set_epoch_deadline(1);
    store.epoch_deadline_callback(move |_| {
        if clock::monotonic().duration_since(started_at) >= time_max {
            bail!(
                "the code outside of handlers ran for {} s: look for an endless loop",
                time_max.as_secs()
            );
        }
        Ok(UpdateDeadline::Continue(1))
    });
    store
}

impl PreparedInterpreter<'_> {
    /// Takes the snapshot, as a module with the handlers that the output declares.
    ///
    /// # Errors
    /// When the output is not valid as the section `hourhand.handlers`.
    pub fn into_module(mut self) -> Result<Vec<u8>, InterpreterSnapshotError> {
        handler_metadata::parse(&self.output)
            .and_then(|declared| handler_metadata::check_unique_kinds(&declared))
            .map_err(|error| InterpreterSnapshotError::Program(error.to_string()))?;

        let (memory,) = self
            .instance
            .get_typed_func::<(), (WasmList<u8>,)>(&mut self.store, READ_MEMORY_EXPORT)
            .and_then(|read| read.call(&mut self.store, ()))
            .map_err(|error| explain_trap(&error, self.memory_bytes_max))?;
        let contents = memory.as_le_slice(&self.store);

        Ok(self
            .component
            .with_memory(contents, HANDLERS_SECTION, &self.output))
    }
}

fn explain_trap(error: &wasmtime::Error, memory_bytes_max: u64) -> InterpreterSnapshotError {
    InterpreterSnapshotError::Program(match error.downcast_ref::<Trap>() {
        Some(Trap::StackOverflow) => "the code outside of handlers recursed too deeply".to_owned(),
        Some(trap) => format!(
            "the engine crashed in the code outside of handlers ({trap}): it may have needed more than {} of memory",
            exact_size(memory_bytes_max)
        ),
        None => error.root_cause().to_string(),
    })
}

/// A linker with the image, which sends every function that the component imports to
/// [`answer_host_call`].
fn build_time_linker(
    component: &Component,
    image: &wasmtime::Module,
    log: fn(&str),
) -> wasmtime::Result<Linker<StoreLimits>> {
    let engine = component.engine();
    let mut linker = Linker::new(engine);
    linker.root().module(IMAGE_IMPORT, image)?;

    for (interface, import) in component.component_type().imports(engine) {
        let ComponentItem::ComponentInstance(instance) = import.ty else {
            continue;
        };
        let mut functions = linker.instance(interface)?;
        let interface = interface.split('@').next().unwrap_or(interface);
        for (function, export) in instance.exports(engine) {
            if let ComponentItem::ComponentFunc(_) = export.ty {
                let name = format!("{interface}.{function}");
                functions.func_new(function, move |_, _, args, results| {
                    let returned = answer_host_call(&name, args, log)?;
                    if let (Some(value), [result]) = (returned, results) {
                        *result = value;
                    }
                    Ok(())
                })?;
            }
        }
    }

    // Only the types of resources are still undefined.
    linker.define_unknown_imports_as_traps(component)?;
    Ok(linker)
}

/// Implements the imports that work without a job: the log, clocks, random numbers and an empty
/// environment. Any other fails with its name: add it here if an upgraded interpreter needs it.
fn answer_host_call(function: &str, args: &[Val], log: fn(&str)) -> wasmtime::Result<Option<Val>> {
    let time = |time: Duration| {
        let seconds = ("seconds".to_owned(), Val::U64(time.as_secs()));
        let nanoseconds = ("nanoseconds".to_owned(), Val::U32(time.subsec_nanos()));
        Val::Record(vec![seconds, nanoseconds])
    };
    let random = || {
        getrandom::u64()
            .map(Val::U64)
            .map_err(|error| wasmtime::format_err!("{error}"))
    };

    Ok(Some(match (function, args) {
        ("hourhand:job/host.log", [_, Val::String(line)]) => {
            log(line);
            return Ok(None);
        }
        ("wasi:cli/environment.get-environment" | "wasi:cli/environment.get-arguments", _) => {
            Val::List(Vec::new())
        }
        ("wasi:cli/environment.initial-cwd", _) => Val::Option(None),
        ("wasi:clocks/wall-clock.now", _) => time(Duration::from_micros(clock::wall_us())),
        ("wasi:clocks/wall-clock.resolution", _) => time(Duration::from_micros(1)),
        // It stands still, so that no reading is later than those of a job, whose clock begins at 0.
        ("wasi:clocks/monotonic-clock.now", _) => Val::U64(0),
        ("wasi:clocks/monotonic-clock.resolution", _) => Val::U64(1),
        (
            "wasi:random/random.get-random-u64" | "wasi:random/insecure.get-insecure-random-u64",
            _,
        ) => random()?,
        ("wasi:random/insecure-seed.insecure-seed", _) => Val::Tuple(vec![random()?, random()?]),
        (
            "wasi:random/random.get-random-bytes"
            | "wasi:random/insecure.get-insecure-random-bytes",
            [Val::U64(length @ ..=RANDOM_BYTES_MAX)],
        ) => {
            let mut bytes = vec![0; *length as usize];
            getrandom::fill(&mut bytes).map_err(|error| wasmtime::format_err!("{error}"))?;
            Val::List(bytes.into_iter().map(Val::U8).collect())
        }
        _ => bail!(
            "the code outside of handlers called {function}, which works only in a job: move it into a handler"
        ),
    }))
}
