//! Links each host function of `wit/job.wit` for both kinds of handlers: components, and core modules that run directly.

use wasmtime::component::{self, ComponentNamedList, Lift, Lower};
use wasmtime::{Caller, Result, StoreContextMut};

use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::attempt::direct::{FromGuest, HostFunctionAbi, ToGuest};
use crate::attempt::guest::GuestInstanceData;
use crate::module::check::INTERFACE_VERSION;

/// The imports of components, and those of core modules that run directly.
pub(crate) struct HostLinkers {
    pub(crate) component: component::Linker<GuestInstanceData>,
    pub(crate) direct: wasmtime::Linker<GuestInstanceData>,
}

/// A function of `wit/job.wit`, without its package and version.
#[derive(Clone, Copy)]
pub(super) struct HostFunctionName {
    pub(super) interface: &'static str,
    pub(super) function: &'static str,
}

impl HostLinkers {
    /// Adds `async fn(&mut GuestInstanceData, (arguments,)) -> reply`. Each call counts against the attempt's limit.
    pub(super) fn add<A: HostFunctionArgumentTuple, R: IntoHostFunctionReturn>(
        &mut self,
        interface: &'static str,
        name: &'static str,
        function: impl for<'a> HostFunction<'a, A, R>,
    ) -> Result<()> {
        let full_name = HostFunctionName {
            interface,
            function: name,
        };
        let interface = versioned_interface(interface);

        self.component.instance(&interface)?.func_wrap_async(
            name,
            move |mut store, arguments| {
                Box::new(async move {
                    call_host_function(store.data_mut(), full_name, function, arguments).await
                })
            },
        )?;

        let (abi, ty) = HostFunctionAbi::look_up(self.direct.engine(), &interface, name)?;
        self.direct.func_new_async(
            &interface,
            name,
            ty,
            move |mut caller, arguments, results| {
                Box::new(async move {
                    let lifted = abi.read_arguments(&caller, arguments)?;
                    let reply =
                        call_host_function(caller.data_mut(), full_name, function, lifted).await?;
                    abi.write_results(caller, arguments, results, &reply).await
                })
            },
        )?;
        Ok(())
    }

    /// Adds a function that never waits, and returns `()` or `(number,)`. Its calls are cheaper, and are not counted.
    pub(super) fn add_sync<A: HostFunctionArgumentTuple, R: HostFunctionReturnTuple>(
        &mut self,
        interface: &str,
        name: &str,
        function: fn(&mut GuestInstanceData, A) -> Result<R>,
    ) -> Result<()> {
        let interface = versioned_interface(interface);

        let for_component = move |mut store: StoreContextMut<'_, GuestInstanceData>, arguments| {
            function(store.data_mut(), arguments)
        };
        self.component
            .instance(&interface)?
            .func_wrap(name, for_component)?;

        let (abi, ty) = HostFunctionAbi::look_up(self.direct.engine(), &interface, name)?;
        self.direct.func_new(
            &interface,
            name,
            ty,
            move |mut caller: Caller<'_, _>, arguments, results| {
                let lifted = abi.read_arguments(&caller, arguments)?;
                abi.write_flat_result(results, &function(caller.data_mut(), lifted)?)
            },
        )?;
        Ok(())
    }
}

fn versioned_interface(interface: &str) -> String {
    format!("hourhand:job/{interface}@{INTERFACE_VERSION}")
}

async fn call_host_function<A, R: IntoHostFunctionReturn>(
    guest: &mut GuestInstanceData,
    full_name: HostFunctionName,
    function: impl for<'a> HostFunction<'a, A, R>,
    arguments: A,
) -> Result<R::Results> {
    guest.capabilities.admit_call(full_name)?;
    function(guest, arguments).await.record_and_convert(guest)
}

/// An `async fn` whose future borrows the guest and is `Send`, which `AsyncFn` cannot express.
pub(super) trait HostFunction<'a, A, R>:
    Fn(&'a mut GuestInstanceData, A) -> Self::Future + Copy + Send + Sync + 'static
{
    type Future: Future<Output = R> + Send + 'a;
}

impl<'a, A, R, F, Fut> HostFunction<'a, A, R> for F
where
    F: Fn(&'a mut GuestInstanceData, A) -> Fut + Copy + Send + Sync + 'static,
    Fut: Future<Output = R> + Send + 'a,
{
    type Future = Fut;
}

/// The tuple of a function's arguments.
pub(super) trait HostFunctionArgumentTuple:
    ComponentNamedList + Lift + FromGuest + 'static
{
}

impl<T: ComponentNamedList + Lift + FromGuest + 'static> HostFunctionArgumentTuple for T {}

/// The tuple of a function's results: empty, or with one value.
pub(super) trait HostFunctionReturnTuple:
    ComponentNamedList + Lower + ToGuest + 'static
{
}

impl<T: ComponentNamedList + Lower + ToGuest + 'static> HostFunctionReturnTuple for T {}

/// What a host function returns.
pub(super) trait IntoHostFunctionReturn: 'static {
    type Results: HostFunctionReturnTuple;

    /// Keeps what the attempt needs of the reply, and returns the results for the guest.
    fn record_and_convert(self, guest: &mut GuestInstanceData) -> Result<Self::Results>;
}

impl IntoHostFunctionReturn for () {
    type Results = ();

    fn record_and_convert(self, _: &mut GuestInstanceData) -> Result<()> {
        Ok(())
    }
}

impl<T: Lower + ToGuest + 'static> IntoHostFunctionReturn for Result<T, Refusal> {
    type Results = (Self,);

    fn record_and_convert(self, guest: &mut GuestInstanceData) -> Result<(Self,)> {
        // The host may hold the arguments now.
        guest.usage.request_recount();

        // The refusal explains why the attempt fails, if it does.
        match &self {
            Err(Refusal::Denied(text)) => guest.capabilities.last_denial = Some(text.clone()),
            Err(Refusal::Limit(text)) => guest.capabilities.last_limit_refusal = Some(text.clone()),
            _ => {}
        }
        Ok((self,))
    }
}

/// The reply of a function that can end the attempt, and has an error type of its own.
impl<T: Lower + ToGuest + 'static> IntoHostFunctionReturn for Result<T> {
    type Results = (T,);

    fn record_and_convert(self, guest: &mut GuestInstanceData) -> Result<(T,)> {
        guest.usage.request_recount();
        Ok((self?,))
    }
}
