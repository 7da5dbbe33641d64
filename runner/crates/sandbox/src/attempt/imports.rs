//! What components may import: WASI 0.2 with `wasi:http`, and `hourhand:job`. An import grants nothing: calls without a
//! grant are refused. Modules with such imports load all the same, because the standard libraries of most languages
//! import all of WASI.

use std::sync::Arc;

use wasmtime::component::{Linker, Resource};
use wasmtime::{Engine, Error, StoreContextMut};
use wasmtime_wasi::WasiView;
use wasmtime_wasi::p2::DynPollable;
use wasmtime_wasi::p2::bindings::io::poll::Host as _;

use super::checkpoint::interrupt_at_deadline;
use super::guest::GuestInstanceData;
use super::{preview1, random};
use crate::capabilities::sql::endpoint::{self, sockets};
use crate::capabilities::{self, HostLinkers};

/// The wasmtime-wasi interface whose waits we replace.
const POLL_INTERFACE: &str = "wasi:io/poll@0.2.12";
const BLOCK_METHOD: &str = "[method]pollable.block";
/// Objects that a guest may poll at once. The host keeps the list until one is ready.
const POLLED_MAX: usize = 10_000;

/// The linkers with all that components, and handlers that run directly, may import.
pub(crate) fn build_linkers(engine: &Engine) -> wasmtime::Result<HostLinkers> {
    let mut linker = Linker::new(engine);
    wasmtime_wasi::p2::add_to_linker_async(&mut linker)?;

    linker.allow_shadowing(true);
    let mut poll = linker.instance(POLL_INTERFACE)?;
    poll.func_wrap_async("poll", |store, (list,)| Box::new(bounded_poll(store, list)))?;
    poll.func_wrap_async(BLOCK_METHOD, |store, (pollable,)| {
        Box::new(async move { bounded_poll(store, vec![pollable]).await.map(drop) })
    })?;
    sockets::link(&mut linker)?;
    random::link(&mut linker)?;
    linker.allow_shadowing(false);

    // With the generator of WASI 0.2, a journal replays on a handler whether or not the handler is wrapped.
    let direct = preview1::wasi_linker(engine, random::RandomGeneratorKind::Secure)?;
    let mut linkers = HostLinkers {
        component: linker,
        direct,
    };
    capabilities::link(&mut linkers)?;
    Ok(linkers)
}

async fn bounded_poll(
    mut store: StoreContextMut<'_, GuestInstanceData>,
    list: Vec<Resource<DynPollable>>,
) -> wasmtime::Result<(Vec<u32>,)> {
    if list.len() > POLLED_MAX {
        return Err(Error::msg(format!(
            "it polls {} objects at once, expected at most {POLLED_MAX}",
            list.len()
        )));
    }

    let state = store.data_mut();
    let activity = Arc::clone(&state.activity);
    let poll = async {
        endpoint::serve(state).await?;
        state.wasi.ctx().table.poll(list).await
    };
    let ready_indexes = interrupt_at_deadline(&activity.clock, poll).await?;
    Ok((ready_indexes,))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a wrong version, an override lands beside the original and its limit does not apply.
    /// After an upgrade, set each version in this crate to that in wasmtime-wasi's WIT files.
    #[test]
    fn wasmtime_wasi_defines_the_overridden_functions_in_the_same_version() {
        let mut linker = Linker::<GuestInstanceData>::new(&Engine::default());
        wasmtime_wasi::p2::add_to_linker_async(&mut linker).unwrap();

        for (interface, name) in [
            (POLL_INTERFACE, "poll"),
            (POLL_INTERFACE, BLOCK_METHOD),
            (sockets::CREATE_INTERFACE, "create-tcp-socket"),
            (sockets::TCP_INTERFACE, "[method]tcp-socket.start-connect"),
            random::SECURE_BYTES,
            random::INSECURE_BYTES,
        ] {
            // Without shadowing, only a second definition fails.
            let mut instance = linker.instance(interface).unwrap();
            let defined = instance.func_wrap(name, |_, (): ()| Ok(()));
            assert!(defined.is_err(), "no {name} in {interface}");
        }
    }
}
