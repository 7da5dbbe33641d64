//! The WASI context of one guest: its streams, variables, clocks and random numbers.

use std::cell::LazyCell;
use std::sync::Arc;

use hourhand_core::clock;
use wasmtime_wasi::clocks::MonotonicClock;
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::{WasiCtxBuilder, WasiView};

use super::command::WasiCommandIo;
use super::log::JobLog;
use super::output::GuestOutputSink;
use crate::JournalRecorder;
use crate::grants::Grants;
use crate::journal::{RecordedMonotonicClock, RecordedWallClock};

/// Host resources (streams, pollables) that a guest may hold.
const RESOURCES_MAX: usize = 1_000;
/// The lower limit for guests with directories, because each open file uses one of the runner's file descriptors.
const RESOURCES_MAX_WITH_DIRS: usize = 128;

/// Built at its first use, because many jobs never call WASI.
pub(crate) type LazyWasiContext = LazyCell<WasiP1Ctx, Box<dyn FnOnce() -> WasiP1Ctx + Send>>;

/// The context of a guest that has no directories, no recorder, and is no command.
pub(super) fn without_extras(grants: &Arc<Grants>, log: &Arc<JobLog>) -> LazyWasiContext {
    let grants = Arc::clone(grants);
    let log = Arc::clone(log);
    // The guest's clock counts from the start of the attempt.
    let clock = MonotonicClock::new();

    LazyCell::new(Box::new(move || {
        let mut wasi = builder(&grants, None, None, &log);
        wasi.monotonic_clock(clock);
        build_with_limit(&mut wasi, RESOURCES_MAX)
    }))
}

/// The context of any guest. `wasi` comes from [`builder`], with the directories added.
pub(super) fn from_builder(mut wasi: Box<WasiCtxBuilder>, grants: &Grants) -> LazyWasiContext {
    let resources_max = if grants.dirs.is_empty() {
        RESOURCES_MAX
    } else {
        RESOURCES_MAX_WITH_DIRS
    };

    LazyCell::new(Box::new(move || build_with_limit(&mut wasi, resources_max)))
}

fn build_with_limit(wasi: &mut WasiCtxBuilder, resources_max: usize) -> WasiP1Ctx {
    let mut context = wasi.build_p1();
    context.ctx().table.set_max_capacity(resources_max);
    context
}

/// WASI for one guest, without its directories.
pub(super) fn builder(
    grants: &Grants,
    recorder: Option<&Arc<JournalRecorder>>,
    command: Option<&WasiCommandIo>,
    log: &Arc<JobLog>,
) -> WasiCtxBuilder {
    // The builder's defaults grant nothing: no files, no network, no environment, no arguments, an empty stdin. Clock
    // and random numbers are real.
    let mut wasi = WasiCtxBuilder::new();
    let log = GuestOutputSink::Log(Arc::clone(log));
    wasi.stdout(log.clone()).stderr(log);

    // Set the command's variables before the manifest's: if two have the same name, guests use the first.
    if let Some(command) = command {
        command.configure_wasi(&mut wasi);
    }
    wasi.envs(&grants.env);

    if let Some(recorder) = recorder {
        wasi.wall_clock(RecordedWallClock(Arc::clone(recorder)));
        wasi.monotonic_clock(RecordedMonotonicClock(
            Arc::clone(recorder),
            clock::monotonic(),
        ));
        wasi.secure_random(recorder.rng("secure"))
            .insecure_random(recorder.rng("insecure"));
        let mut seed = [0; 16];
        recorder.rng("seed").fill(&mut seed);
        wasi.insecure_random_seed(u128::from_le_bytes(seed));
    }
    wasi
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use wasmtime_wasi::clocks::WasiClocksView;
    use wasmtime_wasi::p2::bindings::clocks::monotonic_clock::Host as _;

    use super::*;

    #[test]
    fn a_context_that_is_built_late_has_the_clock_and_the_limit_of_its_attempt() {
        let mut wasi = without_extras(&Arc::default(), &Arc::new(JobLog::new(0)));
        std::thread::sleep(Duration::from_millis(5));

        assert!(wasi.clocks().now().unwrap() >= 5_000_000);
        assert_eq!(wasi.ctx().table.max_capacity(), RESOURCES_MAX);
    }
}
