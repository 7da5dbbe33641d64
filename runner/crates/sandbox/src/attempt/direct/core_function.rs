//! A function of `wit/job.wit` as a core function: where its arguments are, and where its results go.

use std::sync::Arc;

use wasmtime::{AsContext, Caller, Engine, Error, FuncType, Result, Val, ValType};
use wit_parser::abi::{WasmSignature, WasmType};

use super::GuestHeap;
use super::types::{FromGuest, ToGuest};
use super::values::GuestValueWriter;
use crate::attempt::guest::GuestInstanceData;
use crate::module::world;

/// How a core module calls one host function.
#[derive(Clone, Copy)]
pub(crate) struct HostFunctionAbi {
    /// The arguments are too many for core arguments: the first one is their address.
    arguments_in_memory: bool,
    /// The type of the core result. Without one, the results are at the address in the last argument, if there are any.
    result: Option<WasmType>,
}

impl HostFunctionAbi {
    /// The function with this name in the WIT file, and its core type.
    pub(crate) fn look_up(
        engine: &Engine,
        interface: &str,
        name: &str,
    ) -> Result<(Self, FuncType)> {
        let WasmSignature {
            params,
            results,
            indirect_params,
            ..
        } = world::core_signature(interface, name).ok_or_else(|| {
            Error::msg(format!("wit/job.wit has no function {name} in {interface}"))
        })?;

        let function = Self {
            arguments_in_memory: indirect_params,
            result: results.first().copied(),
        };
        let ty = FuncType::new(
            engine,
            params.into_iter().map(to_val_type),
            results.into_iter().map(to_val_type),
        );
        Ok((function, ty))
    }

    pub(crate) fn read_arguments<A: FromGuest>(
        self,
        caller: &Caller<'_, GuestInstanceData>,
        core_arguments: &[Val],
    ) -> Result<A> {
        let reader = caller_heap(caller)?.reader(caller.as_context());
        if self.arguments_in_memory {
            reader.read_at(as_address(core_arguments.first())?)
        } else {
            reader.read_from_arguments(core_arguments)
        }
    }

    /// Passes results of any size to the guest.
    pub(crate) async fn write_results<R: ToGuest + Sync>(
        self,
        mut caller: Caller<'_, GuestInstanceData>,
        arguments: &[Val],
        core_results: &mut [Val],
        results: &R,
    ) -> Result<()> {
        if R::LAYOUT.flat_count <= 1 {
            return self.write_flat_result(core_results, results);
        }

        let heap = Arc::clone(caller_heap(&caller)?);
        // The allocator runs on a second stack. If it could call the host, each level would take another one.
        caller.data_mut().heap = None;
        heap.write_value(&mut caller, as_address(arguments.last())?, results)
            .await?;
        caller.data_mut().heap = Some(heap);
        Ok(())
    }

    /// Passes results to the guest that need no memory: nothing, or one number.
    pub(crate) fn write_flat_result<R: ToGuest>(
        self,
        core_results: &mut [Val],
        results: &R,
    ) -> Result<()> {
        let (Some(ty), [result]) = (self.result, core_results) else {
            return if R::LAYOUT.flat_count == 0 {
                Ok(())
            } else {
                Err(Error::msg("the results need memory"))
            };
        };

        let (block, _) = GuestValueWriter::lay_out(results);
        let bits = block
            .bytes
            .iter()
            .rev()
            .fold(0, |bits, byte| bits << 8 | u64::from(*byte));
        *result = match to_val_type(ty) {
            ValType::I64 => Val::I64(bits.cast_signed()),
            ValType::F64 => Val::F64(bits),
            _ => Val::I32(bits as i32),
        };
        Ok(())
    }
}

fn to_val_type(ty: WasmType) -> ValType {
    match ty {
        WasmType::I32 | WasmType::Pointer | WasmType::Length => ValType::I32,
        WasmType::I64 | WasmType::PointerOrI64 => ValType::I64,
        WasmType::F32 => ValType::F32,
        WasmType::F64 => ValType::F64,
    }
}

fn as_address(argument: Option<&Val>) -> Result<u32> {
    argument
        .and_then(Val::i32)
        .map(i32::cast_unsigned)
        .ok_or_else(|| Error::msg("an address is missing"))
}

/// The heap of the caller, if it may call the host now.
fn caller_heap<'a>(caller: &'a Caller<'_, GuestInstanceData>) -> Result<&'a Arc<GuestHeap>> {
    let heap = caller.data().heap.as_ref();
    heap.ok_or_else(|| {
        Error::msg("the module called the host from its allocator, or outside of its handler")
    })
}
