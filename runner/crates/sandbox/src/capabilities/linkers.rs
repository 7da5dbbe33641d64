//! Links each host function of `wit/job.wit` for both kinds of handlers: components, and core modules that run directly.

use wasmtime::component::{self, ComponentNamedList, Lift, Lower};
use wasmtime::{Caller, Result, StoreContextMut};

use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::attempt::direct::{CoreFunction, FromGuest, ToGuest};
use crate::attempt::guest::GuestState;
use crate::module::inspect::INTERFACE_VERSION;

/// The imports of components, and those of core modules that run directly.
pub(crate) struct Linkers {
    pub(crate) component: component::Linker<GuestState>,
    pub(crate) direct: wasmtime::Linker<GuestState>,
}

/// A function of `wit/job.wit`, without its package and version.
#[derive(Clone, Copy)]
pub(super) struct HostFunctionName {
    pub(super) interface: &'static str,
    pub(super) function: &'static str,
}

impl Linkers {
    /// Adds `async fn(&mut GuestState, (arguments,)) -> reply`. Each call counts against the attempt's limit.
    pub(super) fn add<A: Arguments, R: Reply>(
        &mut self,
        interface: &'static str,
        name: &'static str,
        function: impl for<'a> HostFunction<'a, A, R>,
    ) -> Result<()> {
        let names = HostFunctionName {
            interface,
            function: name,
        };
        let interface = full_name(interface);

        self.component.instance(&interface)?.func_wrap_async(
            name,
            move |mut store, arguments| {
                Box::new(async move { call(store.data_mut(), names, function, arguments).await })
            },
        )?;

        let (core, ty) = CoreFunction::of(self.direct.engine(), &interface, name)?;
        self.direct.func_new_async(
            &interface,
            name,
            ty,
            move |mut caller, arguments, results| {
                Box::new(async move {
                    let lifted = core.arguments(&caller, arguments)?;
                    let reply = call(caller.data_mut(), names, function, lifted).await?;
                    core.reply(caller, arguments, results, &reply).await
                })
            },
        )?;
        Ok(())
    }

    /// Adds a function that never waits, and returns `()` or `(number,)`. Its calls are cheaper, and are not counted.
    pub(super) fn add_sync<A: Arguments, R: Results>(
        &mut self,
        interface: &str,
        name: &str,
        function: fn(&mut GuestState, A) -> Result<R>,
    ) -> Result<()> {
        let interface = full_name(interface);

        let for_component = move |mut store: StoreContextMut<'_, GuestState>, arguments| {
            function(store.data_mut(), arguments)
        };
        self.component
            .instance(&interface)?
            .func_wrap(name, for_component)?;

        let (core, ty) = CoreFunction::of(self.direct.engine(), &interface, name)?;
        self.direct.func_new(
            &interface,
            name,
            ty,
            move |mut caller: Caller<'_, _>, arguments, results| {
                let lifted = core.arguments(&caller, arguments)?;
                core.reply_flat(results, &function(caller.data_mut(), lifted)?)
            },
        )?;
        Ok(())
    }
}

fn full_name(interface: &str) -> String {
    format!("hourhand:job/{interface}@{INTERFACE_VERSION}")
}

async fn call<A, R: Reply>(
    guest: &mut GuestState,
    names: HostFunctionName,
    function: impl for<'a> HostFunction<'a, A, R>,
    arguments: A,
) -> Result<R::Results> {
    guest.capabilities.admit_call(names)?;
    function(guest, arguments).await.finish(guest)
}

/// An `async fn` whose future borrows the guest and is `Send`, which `AsyncFn` cannot express.
pub(super) trait HostFunction<'a, A, R>:
    Fn(&'a mut GuestState, A) -> Self::Future + Copy + Send + Sync + 'static
{
    type Future: Future<Output = R> + Send + 'a;
}

impl<'a, A, R, F, Fut> HostFunction<'a, A, R> for F
where
    F: Fn(&'a mut GuestState, A) -> Fut + Copy + Send + Sync + 'static,
    Fut: Future<Output = R> + Send + 'a,
{
    type Future = Fut;
}

/// The tuple of a function's arguments.
pub(super) trait Arguments: ComponentNamedList + Lift + FromGuest + 'static {}

impl<T: ComponentNamedList + Lift + FromGuest + 'static> Arguments for T {}

/// The tuple of a function's results: empty, or with one value.
pub(super) trait Results: ComponentNamedList + Lower + ToGuest + 'static {}

impl<T: ComponentNamedList + Lower + ToGuest + 'static> Results for T {}

/// What a host function returns.
pub(super) trait Reply: 'static {
    type Results: Results;

    /// Keeps what the attempt needs of the reply, and returns the results for the guest.
    fn finish(self, guest: &mut GuestState) -> Result<Self::Results>;
}

impl Reply for () {
    type Results = ();

    fn finish(self, _: &mut GuestState) -> Result<()> {
        Ok(())
    }
}

impl<T: Lower + ToGuest + 'static> Reply for Result<T, Refusal> {
    type Results = (Self,);

    fn finish(self, guest: &mut GuestState) -> Result<(Self,)> {
        // The host may hold the arguments now.
        guest.usage.count_soon();

        // The refusal explains why the attempt fails, if it does.
        match &self {
            Err(Refusal::Denied(text)) => guest.capabilities.denial = Some(text.clone()),
            Err(Refusal::Limit(text)) => guest.capabilities.limit = Some(text.clone()),
            _ => {}
        }
        Ok((self,))
    }
}

/// The reply of a function that can end the attempt, and has an error type of its own.
impl<T: Lower + ToGuest + 'static> Reply for Result<T> {
    type Results = (T,);

    fn finish(self, guest: &mut GuestState) -> Result<(T,)> {
        guest.usage.count_soon();
        Ok((self?,))
    }
}
