//! No import lets a guest outlive its timeout or a stop, or keep its thread: run directly, wrapped, or as a plain program.
//!
//! Compiled code checks for a tick only at loops, function entries, bulk instructions and some returns. These guests make
//! their calls in straight code. In those that don't recurse, only the host can stop them.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use hourhand_core::effects::{JobProgress, StateSnapshot};
use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::{
    AttemptGrantsAndServices, AttemptStopReason, HandlerModule, HostServiceError, HostServices,
    JobLog, StopSignal,
};
use wasi_preview1_component_adapter_provider::WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER;
use wasm_encoder::{BlockType, HeapType, Instruction as I, ValType};
use wasmparser::types::EntityType;
use wit_parser::abi::AbiVariant;
use wit_parser::{Function, Resolve, TypeDefKind, WorldItem};

use crate::hostile::wit::{ARGUMENTS, store, val, wit};
use hourhand_test_guests::*;

const PREVIEW1: &str = "wasi_snapshot_preview1";
/// The functions of preview 1 that a directly run handler may import, without `proc_exit`.
const OF_DIRECT: [&str; 10] = [
    "args_get",
    "args_sizes_get",
    "clock_res_get",
    "clock_time_get",
    "environ_get",
    "environ_sizes_get",
    "fd_write",
    "poll_oneoff",
    "random_get",
    "sched_yield",
];
/// The depth of the recursion, and the calls at each level. Together they would last for many ticks.
const FRAMES: i32 = 2_000;
const CALLS: usize = 200;
const TIMEOUT_MS: u64 = 10;

// The variables of a guest. Calls with zeros as arguments write far below them.
const DEPTH: u64 = 8_192;
/// The length of the payload, which selects a step.
const SELECTED: u64 = 8_196;
const IOVEC: u64 = 8_200;
const WRITTEN: i32 = 8_208;

#[derive(Clone)]
struct Import {
    module: &'static str,
    name: &'static str,
    params: Vec<ValType>,
    results: Vec<ValType>,
}

/// A name, and code without a loop.
type Step = (String, Vec<I<'static>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Direct,
    Wrapped,
    Program,
}

impl Import {
    fn of_wit(resolve: &Resolve, interface: &str, function: &Function) -> Self {
        let signature = resolve.wasm_signature(AbiVariant::GuestImport, function);
        let [params, results] =
            [signature.params, signature.results].map(|types| types.into_iter().map(val).collect());
        Self {
            module: interface.to_owned().leak(),
            name: function.name.clone().leak(),
            params,
            results,
        }
    }
}

/// All of preview 1, from the exports of the adapter.
fn preview1() -> Vec<Import> {
    let types = wasmparser::Validator::new().validate_all(WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER);
    let types = types.expect("a valid adapter");
    let core = |types: &[wasmparser::ValType]| {
        types
            .iter()
            .map(|ty| {
                if *ty == wasmparser::ValType::I64 {
                    ValType::I64
                } else {
                    ValType::I32
                }
            })
            .collect()
    };
    let exports = types.as_ref().core_exports().expect("a core module");
    let imports = exports
        .filter(|(name, _)| !name.starts_with("cabi_") && !name.contains("adapter"))
        .filter_map(|(name, ty)| {
            let EntityType::Func(id) = ty else {
                return None;
            };
            let (name, ty) = (name.to_owned().leak(), types[id].unwrap_func());
            Some(Import {
                module: PREVIEW1,
                name,
                params: core(ty.params()),
                results: core(ty.results()),
            })
        });
    imports.collect()
}

/// The functions of `wit/job.wit`. Those of `steps` are left out, because they need a run.
fn job_functions() -> Vec<Import> {
    let wit = wit();
    let mut functions = wit.functions(true);
    functions.retain(|(interface, _)| !interface.contains("/steps@"));
    functions
        .iter()
        .map(|(interface, function)| Import::of_wit(&wit.resolve, interface, function))
        .collect()
}

/// All functions of WASI 0.2, with those that drop a resource.
fn wasi() -> Vec<Import> {
    let mut resolve = Resolve::default();
    let (package, _) = resolve
        .push_path(Path::new(env!("CARGO_MANIFEST_DIR")).join("../wit/wasi"))
        .expect("valid WIT");
    let world = resolve
        .select_world(&[package], Some("imports"))
        .expect("the world is there");
    let mut all = Vec::new();
    for item in resolve.worlds[world].imports.values() {
        let WorldItem::Interface { id, .. } = item else {
            panic!("try the world's own functions here too")
        };
        let (module, interface) = (
            &*resolve.id_of(*id).expect("a name").leak(),
            &resolve.interfaces[*id],
        );
        all.extend(
            interface
                .functions
                .values()
                .map(|function| Import::of_wit(&resolve, module, function)),
        );
        let resources = interface
            .types
            .iter()
            .filter(|(_, ty)| resolve.types[**ty].kind == TypeDefKind::Resource);
        all.extend(resources.map(|(name, _)| {
            let name = format!("[resource-drop]{name}").leak();
            Import {
                module,
                name,
                params: vec![ValType::I32],
                results: Vec::new(),
            }
        }));
    }
    all
}

/// What a module may import on this way. `proc_exit` is left out, because it never returns.
fn imports_of(way: Way) -> Vec<Import> {
    let mut imports = preview1();
    imports.retain(|import| import.name != "proc_exit");
    if way != Way::Program {
        imports.retain(|import| OF_DIRECT.contains(&import.name));
        imports.extend(job_functions());
    }
    imports
}

/// Calls an import and drops its results. Missing arguments are zero.
fn call(imports: &[Import], index: usize, arguments: &[i32]) -> Vec<I<'static>> {
    let import = &imports[index];
    let values = arguments.iter().copied().chain(std::iter::repeat(0));
    let arguments = import
        .params
        .iter()
        .zip(values)
        .map(|(ty, value)| match ty {
            ValType::I64 => I::I64Const(value.into()),
            _ => I::I32Const(value),
        });
    arguments
        .chain([I::Call(index as u32)])
        .chain(import.results.iter().map(|_| I::Drop))
        .collect()
}

fn call_named(imports: &[Import], name: &str, arguments: &[i32]) -> Vec<I<'static>> {
    call(
        imports,
        imports
            .iter()
            .position(|import| import.name == name)
            .expect(name),
        arguments,
    )
}

fn repeated(code: &[I<'static>], times: usize) -> Vec<I<'static>> {
    vec![code; times].concat()
}

/// One step for each import, which calls it `times` times.
fn calls_of(imports: &[Import], times: usize) -> Vec<Step> {
    let step = |(index, import): (usize, &Import)| {
        // Its arguments are in memory, and the answer must not overwrite them.
        let arguments = if import.name == "enqueue" {
            &[ARGUMENTS as i32][..]
        } else {
            &[]
        };
        (
            format!("{}.{}", import.module, import.name),
            repeated(&call(imports, index, arguments), times),
        )
    };
    imports.iter().enumerate().map(step).collect()
}

fn get(variable: u64) -> Vec<I<'static>> {
    vec![I::I32Const(0), I::I32Load(at(variable))]
}

/// Runs the selected step.
fn select(steps: &[Step]) -> Vec<I<'static>> {
    let branch = |(index, (_, code)): (usize, &Step)| {
        let is_selected = vec![I::I32Const(index as i32), I::I32Eq, I::If(BlockType::Empty)];
        [get(SELECTED), is_selected, code.clone(), vec![I::End]].concat()
    };
    steps.iter().enumerate().flat_map(branch).collect()
}

fn read_selection_of_handler() -> Vec<I<'static>> {
    vec![
        I::I32Const(0),
        I::LocalGet(0),
        I::I32Load(at(PAYLOAD_LEN)),
        I::I32Store(at(SELECTED)),
    ]
}

fn importing(imports: &[Import], guest: Guest) -> Guest {
    imports.iter().fold(guest, |guest, one| {
        guest.import(one.module, one.name, &one.params, &one.results)
    })
}

/// A module that recurses `frames` times, prints a byte, and runs the selected step at each level on the way back.
fn module(way: Way, imports: &[Import], frames: i32, steps: &[Step]) -> HandlerModule {
    let iovec = |length| [store(IOVEC, TEXT), store(IOVEC + 4, length)].concat();
    let itself = I::Call(imports.len() as u32);
    let (read_selection, recurse, end) = if way == Way::Program {
        let read = call_named(imports, "fd_read", &[0, IOVEC as i32, 1, SELECTED as i32]);
        ([iovec(1_000), read].concat(), vec![itself], Vec::new())
    } else {
        (
            read_selection_of_handler(),
            vec![I::LocalGet(0), itself, I::Drop],
            ok(0, 0),
        )
    };
    let body = [
        [
            get(DEPTH),
            vec![I::I32Eqz, I::If(BlockType::Empty)],
            read_selection,
            vec![I::End],
        ]
        .concat(),
        [
            vec![I::I32Const(0)],
            get(DEPTH),
            vec![I::I32Const(1), I::I32Add, I::I32Store(at(DEPTH))],
        ]
        .concat(),
        [
            get(DEPTH),
            vec![I::I32Const(frames), I::I32LtU, I::If(BlockType::Empty)],
            recurse,
        ]
        .concat(),
        [
            vec![I::Else],
            iovec(1),
            call_named(imports, "fd_write", &[2, IOVEC as i32, 1, WRITTEN]),
        ]
        .concat(),
        vec![I::End],
        select(steps),
        end,
    ];
    let guest = importing(imports, guest(body.concat())).pages(900);
    let bytes = match way {
        Way::Direct => guest.build(),
        Way::Wrapped => guest.without_sdk().build(),
        Way::Program => guest
            .without_sdk()
            .tables(1)
            .export("_start")
            .handle_params(&[])
            .no_results()
            .build_bare(),
    };
    let module = sandbox().load("test", &bytes).expect("loads");
    assert_eq!(
        module.compilation().tables == 0,
        way == Way::Direct,
        "{way:?}: the wrapper has tables"
    );
    module
}

fn released() -> SandboxOutcome {
    SandboxOutcome::Released("the runner stops".to_owned())
}

/// Each step must end at its timeout, and at a stop that another task on the same thread gives.
fn assert_interruptible(way: Way, imports: &[Import], frames: i32, steps: &[Step]) {
    let (sandbox, module) = (sandbox(), module(way, imports, frames, steps));
    in_a_guest_runtime(async {
        for (index, (name, _)) in steps.iter().enumerate() {
            let (job, log) = (|| job(vec![0; index]), || Arc::new(JobLog::new(1_000)));
            let end = sandbox
                .run(
                    &module,
                    job(),
                    &limits(TIMEOUT_MS),
                    StopSignal::new(),
                    log(),
                )
                .await
                .outcome;
            assert!(
                matches!(
                    end,
                    SandboxOutcome::Failed {
                        reason: FailureReason::Timeout,
                        ..
                    }
                ),
                "{way:?} {name}: {end:?}"
            );

            let (stop, log, limits) = (StopSignal::new(), log(), limits(60_000));
            let stop_it = async {
                while log.version() == 0 {
                    tokio::task::yield_now().await;
                }
                // Not a cancel, which would also be the end of a guest that traps.
                stop.stop(AttemptStopReason::Release);
                std::future::pending().await
            };
            let end = tokio::select! {
                report = sandbox.run(&module, job(), &limits, stop.clone(), Arc::clone(&log)) => report.outcome,
                never = stop_it => never,
            };
            assert_eq!(end, released(), "{way:?} {name}");
        }
    });
}

fn assert_every_import_interruptible(way: Way, count: usize) {
    let imports = imports_of(way);
    assert!(imports.len() >= count, "{} imports", imports.len());
    assert_interruptible(way, &imports, FRAMES, &calls_of(&imports, CALLS));
}

#[test]
fn every_import_of_a_directly_run_handler_is_a_checkpoint() {
    assert_every_import_interruptible(Way::Direct, 20);
}

#[test]
fn every_import_of_a_wrapped_handler_is_a_checkpoint() {
    let mut imports = imports_of(Way::Wrapped);
    // The other functions of WASI 0.2 need a handle, or make one: the last test has them all.
    imports.extend(
        wasi()
            .into_iter()
            .filter(|one| ["now", "resolution", "get-random-u64"].contains(&one.name)),
    );
    let mut steps = calls_of(&imports, CALLS);
    // Preview 1 is the adapter here, which is code of the guest.
    steps.retain(|(name, _)| !name.starts_with(PREVIEW1));
    assert_interruptible(Way::Wrapped, &imports, FRAMES, &steps);
}

#[test]
fn every_import_of_a_plain_program_is_a_checkpoint() {
    assert_every_import_interruptible(Way::Program, 45);
}

#[test]
fn a_few_large_calls_can_be_stopped() {
    for way in [Way::Direct, Way::Wrapped, Way::Program] {
        let mut imports = imports_of(way);
        imports
            .retain(|import| ["fd_read", "fd_write", "random_get", "log"].contains(&import.name));
        let calls = |name: &str, arguments: &[i32], times| {
            (
                name.to_owned(),
                repeated(&call_named(&imports, name, arguments), times),
            )
        };
        let mut steps = vec![calls(
            "random_get",
            &[1 << 20, 50 << 20],
            if way == Way::Program { 20 } else { 1 },
        )];
        if way != Way::Wrapped {
            // A list of 6 million empty buffers. The adapter searches it in a loop of the guest.
            steps.push(calls("fd_write", &[2, 1 << 20, 6 << 20, WRITTEN], 200));
        }
        if way != Way::Program {
            steps.push(calls("log", &[0, 1 << 20, 15 << 20], 700));
        }
        assert_interruptible(way, &imports, 1, &steps);
    }
}

#[test]
fn every_instruction_on_memories_and_tables_is_a_checkpoint() {
    const ELEMENTS: i32 = 10_000;
    let (bytes, null) = (
        [HEAP, 2 * HEAP, HEAP].map(I::I32Const),
        I::RefNull(HeapType::FUNC),
    );
    let (zero, elements) = (I::I32Const(0), I::I32Const(ELEMENTS));
    // Fails once the table has its largest size.
    let grow_table = vec![null.clone(), elements.clone(), I::TableGrow(0), I::Drop];
    let copy_table = I::TableCopy {
        src_table: 0,
        dst_table: 0,
    };
    let steps = [
        (
            "memory.fill",
            vec![],
            [&bytes[..], &[I::MemoryFill(0)]].concat(),
        ),
        (
            "memory.copy",
            vec![],
            [
                &bytes[..],
                &[I::MemoryCopy {
                    src_mem: 0,
                    dst_mem: 0,
                }],
            ]
            .concat(),
        ),
        (
            "memory.grow",
            vec![],
            vec![I::I32Const(1), I::MemoryGrow(0), I::Drop],
        ),
        ("table.grow", vec![], grow_table.clone()),
        (
            "table.fill",
            grow_table.clone(),
            vec![zero.clone(), null, elements.clone(), I::TableFill(0)],
        ),
        (
            "table.copy",
            grow_table,
            vec![zero, I::I32Const(1), elements, copy_table],
        ),
    ];
    let steps = steps
        .map(|(name, first, code)| (name.to_owned(), [first, repeated(&code, CALLS)].concat()));
    assert_interruptible(Way::Program, &imports_of(Way::Program), FRAMES, &steps);
}

/// Stops the run when its guest reports progress.
struct StopAtProgress(StopSignal);

#[async_trait]
impl HostServices for StopAtProgress {
    async fn read_state(&self, _: &Name, _: &[String]) -> Result<StateSnapshot, HostServiceError> {
        Err(HostServiceError("no state".to_owned()))
    }

    fn progress(&self, _: JobProgress) {
        self.0.stop(AttemptStopReason::Release);
    }
}

/// A call that begins makes these guests trap or complete, so they need no valid handles.
#[test]
fn no_import_of_a_component_begins_after_a_stop() {
    let imports = [job_functions(), wasi()].concat();
    assert!(imports.len() > 200, "{} imports", imports.len());
    let steps = calls_of(&imports, 1);
    let body = [
        read_selection_of_handler(),
        call_named(&imports, "progress", &[]),
        select(&steps),
        ok(0, 0),
    ];
    let (sandbox, module) = (sandbox(), load(&importing(&imports, guest(body.concat()))));
    in_a_guest_runtime(async {
        for (index, (name, _)) in steps.iter().enumerate() {
            let (stop, log) = (StopSignal::new(), Arc::new(JobLog::new(1_000)));
            let access = AttemptGrantsAndServices {
                services: Some(Arc::new(StopAtProgress(stop.clone()))),
                ..AttemptGrantsAndServices::default()
            };
            let report = sandbox
                .run_with(
                    &module,
                    job(vec![0; index]),
                    &limits(60_000),
                    access,
                    stop,
                    log,
                )
                .await;
            assert_eq!(report.outcome, released(), "{name}");
        }
    });
}
