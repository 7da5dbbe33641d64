//! Makes a handler from an engine and a program: the engine loads the program, and its memory is kept as it is then.
//!
//! An engine is a handler with one more export, `prepare: func(program: list<u8>) -> result<list<u8>, string>`. Only its
//! memory is kept, so it must leave its globals and tables as it found them. A start function runs again in each job. It can't hold a handle of the host: no
//! import that returns one is answered.

use std::time::Duration;

use hourhand_core::clock;
use hourhand_util::units::exact_size;
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, Instance, Linker, Val, WasmList};
use wasmtime::{Store, StoreLimits, StoreLimitsBuilder, Trap, UpdateDeadline, bail};

use super::code::Code;
use super::code_store::Ready;
use super::handler_metadata;
use super::image::{IMAGE, READ_MEMORY, Separated};
use super::module_info::HANDLERS_SECTION;
use crate::limits::engine::TABLE_ELEMENTS_MAX;
use crate::{LoadError, Sandbox};

/// The most random bytes of one call.
const RANDOM_BYTES_MAX: u64 = 1 << 20;

/// Why there is no snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file is no engine that this sandbox can run.
    #[error("{0}")]
    Engine(#[from] LoadError),
    /// The program failed, or declared invalid handlers. The text is the program's, and may have several lines.
    #[error("{0}")]
    Program(String),
}

/// An engine that has prepared a program.
pub struct Prepared<'a> {
    /// What `prepare` returned.
    pub answer: Vec<u8>,
    engine: Separated<'a>,
    store: Store<StoreLimits>,
    instance: Instance,
    memory_bytes_max: u64,
}

pub(crate) fn prepare<'a>(
    sandbox: &Sandbox,
    bytes: &'a [u8],
    program: &[u8],
    time_max: Duration,
    log: fn(&str),
) -> Result<Prepared<'a>, SnapshotError> {
    let no_engine = |why: String| LoadError::Refused(format!("it is no engine: {why}")).tidied();
    let shape =
        || no_engine("expected the component of an interpreter, with one memory".to_owned());
    if !sandbox.loader.checked(bytes)?.0.declared?.is_empty() {
        return Err(no_engine("it has handlers already".to_owned()).into());
    }
    let engine = Separated::of(bytes).ok_or_else(shape)?;
    let ready = sandbox.loader.code.of_separated(&engine)?;
    sandbox.trim_cache();
    let Ready {
        code,
        image: Some(image),
        ..
    } = ready
    else {
        return Err(shape().into());
    };
    let Code::Component(component) = &*code else {
        return Err(shape().into());
    };

    let _ticking = sandbox.shared.ticker.guest();
    let memory_bytes_max = sandbox.memory_bytes_max;
    let limits = StoreLimitsBuilder::new()
        .memory_size(memory_bytes_max as usize)
        .table_elements(TABLE_ELEMENTS_MAX);
    let mut store = Store::new(component.engine(), limits.build());
    store.limiter(|limits| limits);
    let begun = clock::monotonic();
    store.set_hostcall_fuel(usize::MAX);
    store.set_epoch_deadline(1);
    store.epoch_deadline_callback(move |_| {
        match clock::monotonic().duration_since(begun) < time_max {
            true => Ok(UpdateDeadline::Continue(1)),
            false => {
                bail!(
                    "the code outside of handlers ran for {} s: look for an endless loop",
                    time_max.as_secs()
                )
            }
        }
    });
    let instance = linker(component, &image, log)
        .and_then(|linker| linker.instantiate(&mut store, component))
        .map_err(|error| no_engine(format!("{error:#}")))?;
    let prepare = instance
        .get_typed_func::<(&[u8],), (Result<Vec<u8>, String>,)>(&mut store, "prepare")
        .map_err(|error| no_engine(format!("prepare: {error:#}")))?;
    let (answer,) = prepare
        .call(&mut store, (program,))
        .map_err(|error| stopped(&error, memory_bytes_max))?;
    let answer = answer.map_err(SnapshotError::Program)?;
    Ok(Prepared {
        answer,
        engine,
        store,
        instance,
        memory_bytes_max,
    })
}

impl Prepared<'_> {
    /// The module of the handlers that the answer declares.
    ///
    /// # Errors
    /// When the answer is not valid as the section `hourhand.handlers`.
    pub fn into_module(mut self) -> Result<Vec<u8>, SnapshotError> {
        handler_metadata::parse(&self.answer)
            .and_then(|declared| handler_metadata::no_kind_twice(&declared))
            .map_err(|error| SnapshotError::Program(error.to_string()))?;
        let (memory,) = self
            .instance
            .get_typed_func::<(), (WasmList<u8>,)>(&mut self.store, READ_MEMORY)
            .and_then(|read| read.call(&mut self.store, ()))
            .map_err(|error| stopped(&error, self.memory_bytes_max))?;
        Ok(self.engine.with_memory(
            memory.as_le_slice(&self.store),
            HANDLERS_SECTION,
            &self.answer,
        ))
    }
}

fn stopped(error: &wasmtime::Error, memory_bytes_max: u64) -> SnapshotError {
    SnapshotError::Program(match error.downcast_ref::<Trap>() {
        Some(Trap::StackOverflow) => "the code outside of handlers recursed too deeply".to_owned(),
        Some(trap) => format!(
            "the engine crashed in the code outside of handlers ({trap}): it may have needed more than {} of memory",
            exact_size(memory_bytes_max)
        ),
        None => error.root_cause().to_string(),
    })
}

fn linker(
    component: &Component,
    image: &wasmtime::Module,
    log: fn(&str),
) -> wasmtime::Result<Linker<StoreLimits>> {
    let engine = component.engine();
    let mut linker = Linker::new(engine);
    linker.root().module(IMAGE, image)?;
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
                    if let (Some(value), [result]) = (answer(&name, args, log)?, results) {
                        *result = value;
                    }
                    Ok(())
                })?;
            }
        }
    }
    // The types of resources are left.
    linker.define_unknown_imports_as_traps(component)?;
    Ok(linker)
}

/// The host while there is no job.
fn answer(function: &str, args: &[Val], log: fn(&str)) -> wasmtime::Result<Option<Val>> {
    let time = |time: Duration| {
        let seconds = ("seconds".to_owned(), Val::U64(time.as_secs()));
        Val::Record(vec![
            seconds,
            ("nanoseconds".to_owned(), Val::U32(time.subsec_nanos())),
        ])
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
