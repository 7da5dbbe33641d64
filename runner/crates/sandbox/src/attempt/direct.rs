//! Runs handlers directly as core modules, without wrapping them as components.
//!
//! A wrapped module is four instances, and the adapter to WASI 0.2 grows its memory at the first call. That is a third of
//! the cost of a short job. SDK handlers without files need neither, so the runner passes their values itself, by
//! the canonical ABI of the component model, but without its post-return call. Such a module is still wrapped once, to check it.
//! Tests compare both ways.

use std::sync::Arc;

use wasmtime::{
    AsContext, AsContextMut, Error, Extern, Instance, InstancePre, Linker, Memory, Module,
    ModuleExport, Store, StoreContext, TypedFunc, WasmParams, WasmResults,
};

use super::bindings::HandlerResult;
use super::bindings::hourhand::job::types::{self as wit, Job};
use super::guest::GuestInstanceData;
use super::preview1;
use super::stack_overflow::StackPointerWrappedError;
use crate::ModuleLoadError;
use crate::module::module_info::WasmModuleInfo;
use crate::module::warnings::SDK_EXPORT_PREFIX;
use crate::module::{stack_pointer, world};

mod core_function;
#[cfg(test)]
pub(crate) mod tests;
mod types;
mod values;

pub(crate) use core_function::HostFunctionAbi;
pub(crate) use types::{FromGuest, ToGuest, record, test_order, variant};
pub(crate) use values::{AbiLayout, GuestCopyLimitError, GuestValueReader, GuestValueWriter};

record!(wit::Job<'_> {
    id, kind, queue, attempt, max_attempts, enqueued_at, due_at, deadline, meta, facts, payload
});
record!(wit::Retry { message, after_ms });
variant!(wit::Failure { Retry(retry), Permanent(message), Snooze(ms), Decode(message) });
variant!(wit::Refusal { Denied(message), Limit(message), Invalid(message), Unavailable(message) });

const HANDLE: &str = "hourhand:job/handler@0.1.0#handle";
const POST_RETURN: &str = "cabi_post_hourhand:job/handler@0.1.0#handle";
const INITIALIZE: &str = "_initialize";
const REALLOC: &str = "cabi_realloc";
const MEMORY: &str = "memory";
/// The WASI preview 1 functions that behave the same with and without the adapter, for valid arguments.
const SUPPORTED_WASI_FUNCTIONS: [&str; 11] = [
    "args_get",
    "args_sizes_get",
    "clock_res_get",
    "clock_time_get",
    "environ_get",
    "environ_sizes_get",
    "fd_write",
    "poll_oneoff",
    "proc_exit",
    "random_get",
    "sched_yield",
];

/// Whether the core module of a handler can run directly. Only those of the SDK do: the adapter accepts arguments that
/// WASI does not allow, such as unaligned addresses, and modules of other tools may rely on that.
pub(crate) fn can_run_unwrapped(info: &WasmModuleInfo) -> bool {
    let is_offered = |import: &String| match import.rsplit_once('.') {
        Some((preview1::WASI, name)) => SUPPORTED_WASI_FUNCTIONS.contains(&name),
        Some((interface, name)) => world::core_signature(interface, name).is_some(),
        None => false,
    };
    // wit-component accepts alternative export names for the same functions, and would call those.
    // After an upgrade, compare these prefixes with the names in its `validation.rs`.
    let is_alternative_name = |export: &String| {
        export.starts_with("cm32p2") || (export.starts_with("cabi_post_") && export != POST_RETURN)
    };
    let is_exported = |name: &str| info.exports.iter().any(|export| export == name);
    let is_built_with_sdk = info
        .exports
        .iter()
        .any(|export| export.starts_with(SDK_EXPORT_PREFIX));

    is_built_with_sdk
        && info.imports.iter().all(is_offered)
        && [HANDLE, REALLOC, MEMORY].into_iter().all(is_exported)
        && !info.exports.iter().any(is_alternative_name)
}

/// A linked handler that runs without a component around it.
pub(crate) struct CoreModuleHandler {
    linked: InstancePre<GuestInstanceData>,
    memory: ModuleExport,
    realloc: ModuleExport,
    handle: ModuleExport,
    initialize: Option<ModuleExport>,
}

impl CoreModuleHandler {
    pub(crate) fn link(
        linker: &Linker<GuestInstanceData>,
        module: &Module,
    ) -> Result<Self, ModuleLoadError> {
        let refused = |reason: String| {
            ModuleLoadError::Refused(format!(
                "{reason}; build it with the hourhand-sdk of this runner's version"
            ))
        };
        let export = |name| {
            module
                .get_export_index(name)
                .ok_or_else(|| refused(format!("it exports no {name}")))
        };

        Ok(Self {
            linked: linker
                .instantiate_pre(module)
                .map_err(|error| refused(format!("{error:#}")))?,
            memory: export(MEMORY)?,
            realloc: export(REALLOC)?,
            handle: export(HANDLE)?,
            initialize: module.get_export_index(INITIALIZE),
        })
    }

    /// Runs the job in a new instance.
    pub(crate) async fn call(
        &self,
        store: &mut Store<GuestInstanceData>,
        job: Job<'_>,
    ) -> wasmtime::Result<HandlerResult> {
        let instance = self.linked.instantiate_async(&mut *store).await?;
        let memory = instance
            .get_module_export(&mut *store, &self.memory)
            .and_then(Extern::into_memory);
        let heap = Arc::new(GuestHeap {
            memory: memory.ok_or_else(|| Error::msg("the module exports no memory"))?,
            realloc: typed_export(store, instance, &self.realloc)?,
            bytes_max: store.hostcall_fuel(),
        });
        if let Some(initialize) = &self.initialize {
            heap.call_with_host_access::<(), ()>(store, instance, initialize, ())
                .await?;
        }

        let job_address = heap
            .allocate(store, Job::LAYOUT.align, Job::LAYOUT.size)
            .await?;
        heap.write_value(store, job_address, &job).await?;
        let result_address = match heap
            .call_with_host_access(store, instance, &self.handle, job_address)
            .await
        {
            Err(error) if heap.has_stack_pointer_wrapped(store, instance) => {
                return Err(error.context(StackPointerWrappedError));
            }
            called => called?,
        };

        // `POST_RETURN` isn't called: it only frees the result, and the instance is dropped next.
        heap.reader(store.as_context()).read_at(result_address)
    }
}

fn typed_export<P: WasmParams, R: WasmResults>(
    store: &mut Store<GuestInstanceData>,
    instance: Instance,
    export: &ModuleExport,
) -> wasmtime::Result<TypedFunc<P, R>> {
    let function = instance
        .get_module_export(&mut *store, export)
        .and_then(Extern::into_func);
    function
        .ok_or_else(|| Error::msg("an export of the module is no function"))?
        .typed(store)
}

/// The memory of an instance, and its allocator.
pub(crate) struct GuestHeap {
    memory: Memory,
    realloc: TypedFunc<(u32, u32, u32, u32), u32>,
    /// The maximum number of bytes that one host call or the result may copy to the host.
    bytes_max: usize,
}

impl GuestHeap {
    fn reader<'a>(&self, store: StoreContext<'a, GuestInstanceData>) -> GuestValueReader<'a> {
        GuestValueReader::new(self.memory.data(store), self.bytes_max)
    }

    /// Whether the stack pointer lies outside the memory.
    fn has_stack_pointer_wrapped(
        &self,
        store: &mut Store<GuestInstanceData>,
        instance: Instance,
    ) -> bool {
        let global = instance.get_global(&mut *store, stack_pointer::EXPORT);
        let pointer = global.and_then(|global| global.get(&mut *store).i32());
        pointer
            .is_some_and(|address| address.cast_unsigned() as usize > self.memory.data_size(store))
    }

    /// Calls a function that may call the host.
    async fn call_with_host_access<P: WasmParams + Sync, R: WasmResults + Sync>(
        self: &Arc<Self>,
        store: &mut Store<GuestInstanceData>,
        instance: Instance,
        export: &ModuleExport,
        arguments: P,
    ) -> wasmtime::Result<R> {
        let function = typed_export(store, instance, export)?;
        store.data_mut().heap = Some(Arc::clone(self));
        let result = function.call_async(&mut *store, arguments).await;
        store.data_mut().heap = None;
        result
    }

    /// Allocates memory with the guest's allocator. The guest frees it later.
    async fn allocate(
        &self,
        store: &mut impl AsContextMut<Data = GuestInstanceData>,
        align: usize,
        bytes: usize,
    ) -> wasmtime::Result<u32> {
        self.realloc
            .call_async(store, (0, 0, align as u32, u32::try_from(bytes)?))
            .await
    }

    /// Writes a value to an address, and its texts and lists to memory that the guest allocates.
    async fn write_value(
        &self,
        store: &mut impl AsContextMut<Data = GuestInstanceData>,
        address: u32,
        value: &(impl ToGuest + Sync),
    ) -> wasmtime::Result<()> {
        let (root, lists) = GuestValueWriter::lay_out(value);
        root.write(self.memory.data_mut(&mut *store), address)?;

        let mut block_addresses = Vec::with_capacity(1 + lists.len());
        block_addresses.push(address);
        for list in lists {
            let list_address = self.allocate(store, list.align, list.bytes.len()).await?;
            list.write(self.memory.data_mut(&mut *store), list_address)?;

            let pointer_address = block_addresses[list.parent_block] as usize + list.pointer_offset;
            self.memory
                .write(&mut *store, pointer_address, &list_address.to_le_bytes())?;
            block_addresses.push(list_address);
        }
        Ok(())
    }
}
