//! The plan of a benchmark: its arguments, validated before anything is created.

use std::path::Path;

use bytes::Bytes;
use fastrand::Rng;
use hourhand_admin::operate::exit::{ActionError, flag_error};
use hourhand_commands::context::CommandContext;
use hourhand_commands::input::payload;
use hourhand_commands::local::load::{LoadedHandlers, ModuleAndManifestPaths, check_module};
use hourhand_commands::no_op::NO_OP_MODULE;
use hourhand_core::names::Name;

use crate::SHORT_HASH_DIGITS;
use crate::bench::args::{BenchArgs, BenchmarkPart};

/// The kind of the built-in handlers.
const BUILT_IN_KIND: &str = "bench";
/// The number of payloads that jobs cycle through. Generating one per job would distort the measurement.
const PAYLOADS_MAX: usize = 1_024;
/// The total size of the generated payloads. Large payloads reduce their number.
const PAYLOADS_BYTES_MAX: usize = 16 << 20;
/// The order in which the parts run. Later parts reuse the throughput that the first has measured.
const PART_ORDER: [BenchmarkPart; 8] = [
    BenchmarkPart::Throughput,
    BenchmarkPart::Lateness,
    BenchmarkPart::Backlog,
    BenchmarkPart::Memory,
    BenchmarkPart::Recovery,
    BenchmarkPart::Duplicates,
    BenchmarkPart::Reload,
    BenchmarkPart::Cost,
];
/// The total payload of the jobs that measure this machine's throughput, in bytes.
const THROUGHPUT_PAYLOAD_BYTES: usize = 64 << 20;
/// The rate at which the CPU time of a job is measured, in jobs/s.
const DEFAULT_COST_RATE: f64 = 1_000.0;

/// The parts to measure, and their parameters.
pub(super) struct BenchmarkPlan {
    pub(super) parts: Vec<BenchmarkPart>,
    /// Jobs of a round.
    pub(super) jobs: usize,
    pub(super) backlog: usize,
    pub(super) rounds: u32,
    /// The duration of the throughput part, in seconds. With `None` it runs until all jobs have completed.
    pub(super) seconds: Option<u32>,
    /// The rate at which the CPU time of a job is measured, in jobs/s.
    pub(super) cost_rate: f64,
    pub(super) seed: u64,
    pub(super) handler: BenchmarkedHandler,
    /// The payloads that jobs cycle through.
    pub(super) payloads: Vec<Bytes>,
    /// The sizes of an attempt's log and journal, for the cost of a job.
    pub(super) log_bytes: usize,
    pub(super) journal_bytes: usize,
}

/// The bytes of a job's payload, and of the log and the journal of each attempt.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JobDataSizes {
    pub payload: u32,
    pub log: u32,
    pub(crate) journal: u32,
}

/// The handler that is measured.
#[derive(Debug, Clone)]
pub(super) struct BenchmarkedHandler {
    pub(super) kind: Name,
    /// The file's name, without `.wasm`.
    pub(super) stem: String,
    pub(super) module: Vec<u8>,
    /// The text of the manifest beside it.
    pub(super) manifest: Option<Vec<u8>>,
    /// The first 12 hex digits of the module's hash, as in the records of runs.
    pub(super) hash: String,
    /// Whether it is built into this binary.
    pub(super) is_built_in: bool,
}

impl BenchmarkPlan {
    /// Validates the arguments and loads the handler.
    ///
    /// # Errors
    /// When an argument is invalid, or the handler does not load.
    pub(super) async fn new(
        context: &CommandContext,
        args: &BenchArgs,
    ) -> Result<Self, ActionError> {
        let is_wanted = |part: &BenchmarkPart| {
            args.parts.is_empty()
                || args.parts.contains(part)
                || args.parts.contains(&BenchmarkPart::All)
        };
        let parts: Vec<BenchmarkPart> = PART_ORDER.into_iter().filter(is_wanted).collect();
        if args.seconds.is_some() && !parts.contains(&BenchmarkPart::Throughput) {
            return Err(flag_error(
                "--seconds",
                "only throughput takes so long as it is told: name it, or no part",
            ));
        }

        let seed = match args.seed {
            Some(seed) => seed,
            None => random_seed()?,
        };
        let handler =
            BenchmarkedHandler::load(context, args.handler.as_deref(), args.kind.as_ref()).await?;
        let payloads = match &args.payload_file {
            Some(file) => vec![payload::read(None, Some(file))?],
            None => generate_payloads(&mut Rng::with_seed(seed), args.payload as usize),
        };

        Ok(Self {
            parts,
            jobs: args.jobs as usize,
            backlog: args.backlog as usize,
            rounds: args.rounds,
            seconds: args.seconds,
            cost_rate: DEFAULT_COST_RATE,
            seed,
            handler,
            payloads,
            log_bytes: 0,
            journal_bytes: 0,
        })
    }

    /// A plan that measures only the cost of a job of these sizes, at `per_second` jobs/s.
    ///
    /// # Errors
    /// When the system provides no random bytes.
    pub(super) fn for_job_cost(sizes: JobDataSizes, per_second: f64) -> Result<Self, ActionError> {
        let JobDataSizes {
            payload,
            log,
            journal,
        } = sizes;
        let seed = random_seed()?;

        Ok(Self {
            parts: vec![BenchmarkPart::Cost],
            // These jobs measure this machine's throughput.
            jobs: (THROUGHPUT_PAYLOAD_BYTES / payload.max(1) as usize).clamp(500, 50_000),
            backlog: 0,
            rounds: 1,
            seconds: None,
            cost_rate: per_second,
            seed,
            handler: BenchmarkedHandler::built_in(NO_OP_MODULE.to_vec())?,
            payloads: generate_payloads(&mut Rng::with_seed(seed), payload as usize),
            log_bytes: log as usize,
            journal_bytes: journal as usize,
        })
    }

    /// Bytes of the largest payload.
    pub(super) fn payload_bytes(&self) -> usize {
        self.payloads.iter().map(Bytes::len).max().unwrap_or(0)
    }
}

impl BenchmarkedHandler {
    /// Loads the handler in `file`. Without a file, returns the built-in one that does nothing.
    async fn load(
        context: &CommandContext,
        file: Option<&Path>,
        kind: Option<&Name>,
    ) -> Result<Self, ActionError> {
        let Some(file) = file else {
            return Self::built_in(NO_OP_MODULE.to_vec());
        };
        if check_module(file)? != hourhand_sandbox::HandlerFileFormat::Wasm {
            let shown = file.display();
            return Err(ActionError::usage(format!(
                "{shown}: expected a .wasm file: the benchmark has no database and no application"
            )));
        }

        let manifest_dir = file.parent().unwrap_or(Path::new(""));
        let artifact = ModuleAndManifestPaths::with_manifest_in(file.to_owned(), manifest_dir);
        let loaded = LoadedHandlers::load(context, std::slice::from_ref(&artifact)).await?;
        let handler = loaded
            .handler(kind)
            .map_err(|message| flag_error("--kind", message))?;

        let read = |path: &Path| {
            std::fs::read(path).map_err(|error| {
                ActionError::usage(format!("cannot read {}: {error}", path.display()))
            })
        };
        Ok(Self {
            kind: handler.kind.clone(),
            stem: hourhand_handlers::served_stem(&artifact.name).to_owned(),
            module: read(file)?,
            manifest: artifact.manifest.as_deref().map(read).transpose()?,
            hash: handler.hash.clone(),
            is_built_in: false,
        })
    }

    /// Wraps a built-in module.
    pub(super) fn built_in(module: Vec<u8>) -> Result<Self, ActionError> {
        let kind =
            Name::new(BUILT_IN_KIND).map_err(|error| ActionError::failed(error.to_string()))?;
        let hash = hourhand_handlers::sha256_of(&module)
            .chars()
            .take(SHORT_HASH_DIGITS)
            .collect();

        Ok(Self {
            kind,
            stem: BUILT_IN_KIND.to_owned(),
            module,
            manifest: None,
            hash,
            is_built_in: true,
        })
    }
}

/// A random seed. It has only 32 bits, so that it is easy to retype.
fn random_seed() -> Result<u64, ActionError> {
    let mut bytes = [0; 4];
    getrandom::fill(&mut bytes)
        .map_err(|error| ActionError::failed(format!("no randomness from the system: {error}")))?;
    Ok(u32::from_le_bytes(bytes).into())
}

/// Generates JSON payloads of exactly `bytes` bytes each.
fn generate_payloads(rng: &mut Rng, bytes: usize) -> Vec<Bytes> {
    let generate = |n: usize| {
        let mut text = format!(r#"{{"n":{n},"text":""#);
        while text.len() + 2 < bytes {
            text.push(rng.lowercase());
        }
        Bytes::from(text + "\"}")
    };

    let count = (PAYLOADS_BYTES_MAX / bytes.max(1)).clamp(1, PAYLOADS_MAX);
    (0..count).map(generate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_json_of_the_size_that_was_asked_for_and_follow_from_the_seed() {
        for bytes in [32, 150, 1 << 20] {
            let all = generate_payloads(&mut Rng::with_seed(7), bytes);
            for payload in &all {
                assert_eq!(payload.len(), bytes);
                let value: serde_json::Value = serde_json::from_slice(payload).expect("JSON");
                assert!(value["n"].is_u64() && value["text"].is_string());
            }
            assert_eq!(all, generate_payloads(&mut Rng::with_seed(7), bytes));
            assert_ne!(all, generate_payloads(&mut Rng::with_seed(8), bytes));
        }
    }
}
