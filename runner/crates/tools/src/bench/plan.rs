//! The plan of a benchmark: its arguments, validated before anything is created.

use std::path::Path;

use bytes::Bytes;
use hourhand_admin::operate::exit::{ActionError, flag};
use hourhand_commands::context::Context;
use hourhand_commands::input::payload;
use hourhand_commands::local::load::{Artifact, LoadedHandlers, check_module};
use hourhand_commands::no_op::NO_OP;
use hourhand_core::names::Name;

use super::dice::Dice;
use crate::SHORT_HASH_DIGITS;
use crate::bench::args::{BenchArgs, Part};

/// The kind of the built-in handlers.
const KIND: &str = "bench";
/// The number of payloads that jobs cycle through. Generating one per job would distort the measurement.
const PAYLOADS: usize = 1_024;
/// The total size of the generated payloads. Large payloads reduce their number.
const PAYLOADS_BYTES_MAX: usize = 16 << 20;
/// The order in which the parts run. Later parts reuse the throughput that the first has measured.
const ORDER: [Part; 8] = [
    Part::Throughput,
    Part::Lateness,
    Part::Backlog,
    Part::Memory,
    Part::Recovery,
    Part::Duplicates,
    Part::Reload,
    Part::Cost,
];
/// The total payload of the jobs that measure this machine's throughput, in bytes.
const RATE_BYTES: usize = 64 << 20;
/// The rate at which the CPU time of a job is measured, in jobs/s.
const PACE: f64 = 1_000.0;

/// The parts to measure, and their parameters.
pub(super) struct Plan {
    pub(super) parts: Vec<Part>,
    /// Jobs of a round.
    pub(super) jobs: usize,
    pub(super) backlog: usize,
    pub(super) rounds: u32,
    /// The duration of the throughput part, in seconds. With `None` it runs until all jobs have completed.
    pub(super) seconds: Option<u32>,
    /// The rate at which the CPU time of a job is measured, in jobs/s.
    pub(super) pace: f64,
    pub(super) seed: u64,
    pub(super) handler: Measured,
    /// The payloads that jobs cycle through.
    pub(super) payloads: Vec<Bytes>,
    /// The sizes of an attempt's log and journal, for the cost of a job.
    pub(super) log_bytes: usize,
    pub(super) journal_bytes: usize,
}

/// The bytes of a job's payload, and of the log and the journal of each attempt.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sizes {
    pub payload: u32,
    pub log: u32,
    pub(crate) journal: u32,
}

/// The handler that is measured.
#[derive(Debug, Clone)]
pub(super) struct Measured {
    pub(super) kind: Name,
    /// The file's name, without `.wasm`.
    pub(super) stem: String,
    pub(super) module: Vec<u8>,
    /// The text of the manifest beside it.
    pub(super) manifest: Option<Vec<u8>>,
    /// The first 12 hex digits of the module's hash, as in the records of runs.
    pub(super) hash: String,
    /// Whether it is built into this binary.
    pub(super) built_in: bool,
}

impl Plan {
    /// Validates the arguments and loads the handler.
    ///
    /// # Errors
    /// When an argument is invalid, or the handler does not load.
    pub(super) async fn new(context: &Context, args: &BenchArgs) -> Result<Self, ActionError> {
        let is_wanted = |part: &Part| {
            args.parts.is_empty() || args.parts.contains(part) || args.parts.contains(&Part::All)
        };
        let parts: Vec<Part> = ORDER.into_iter().filter(is_wanted).collect();
        if args.seconds.is_some() && !parts.contains(&Part::Throughput) {
            return Err(flag(
                "--seconds",
                "only throughput takes so long as it is told: name it, or no part",
            ));
        }

        let seed = match args.seed {
            Some(seed) => seed,
            None => drawn()?,
        };
        let handler = Measured::load(context, args.handler.as_deref(), args.kind.as_ref()).await?;
        let payloads = match &args.payload_file {
            Some(file) => vec![payload::read(None, Some(file))?],
            None => payloads(&mut Dice::new(seed), args.payload as usize),
        };

        Ok(Self {
            parts,
            jobs: args.jobs as usize,
            backlog: args.backlog as usize,
            rounds: args.rounds,
            seconds: args.seconds,
            pace: PACE,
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
    pub(super) fn of_cost(sizes: Sizes, per_second: f64) -> Result<Self, ActionError> {
        let Sizes {
            payload,
            log,
            journal,
        } = sizes;
        let seed = drawn()?;

        Ok(Self {
            parts: vec![Part::Cost],
            // These jobs measure this machine's throughput.
            jobs: (RATE_BYTES / payload.max(1) as usize).clamp(500, 50_000),
            backlog: 0,
            rounds: 1,
            seconds: None,
            pace: per_second,
            seed,
            handler: Measured::built_in(NO_OP.to_vec())?,
            payloads: payloads(&mut Dice::new(seed), payload as usize),
            log_bytes: log as usize,
            journal_bytes: journal as usize,
        })
    }

    /// Bytes of the largest payload.
    pub(super) fn payload_bytes(&self) -> usize {
        self.payloads.iter().map(Bytes::len).max().unwrap_or(0)
    }
}

impl Measured {
    /// Loads the handler in `file`. Without a file, returns the built-in one that does nothing.
    async fn load(
        context: &Context,
        file: Option<&Path>,
        kind: Option<&Name>,
    ) -> Result<Self, ActionError> {
        let Some(file) = file else {
            return Self::built_in(NO_OP.to_vec());
        };
        if check_module(file)? != hourhand_sandbox::Format::Wasm {
            let shown = file.display();
            return Err(ActionError::usage(format!(
                "{shown}: expected a .wasm file: the benchmark has no database and no application"
            )));
        }

        let manifest_dir = file.parent().unwrap_or(Path::new(""));
        let artifact = Artifact::with_manifest_in(file.to_owned(), manifest_dir);
        let loaded = LoadedHandlers::load(context, std::slice::from_ref(&artifact)).await?;
        let handler = loaded
            .handler(kind)
            .map_err(|message| flag("--kind", &message))?;

        let read = |path: &Path| {
            std::fs::read(path).map_err(|error| {
                ActionError::usage(format!("cannot read {}: {error}", path.display()))
            })
        };
        Ok(Self {
            kind: handler.kind.clone(),
            stem: hourhand_handlers::served_stem(&artifact.stem()).to_owned(),
            module: read(file)?,
            manifest: artifact.manifest.as_deref().map(read).transpose()?,
            hash: handler.hash.clone(),
            built_in: false,
        })
    }

    /// Wraps a built-in module.
    pub(super) fn built_in(module: Vec<u8>) -> Result<Self, ActionError> {
        let kind = Name::new(KIND).map_err(|error| ActionError::failed(error.to_string()))?;
        let hash = hourhand_handlers::sha256_of(&module)
            .chars()
            .take(SHORT_HASH_DIGITS)
            .collect();

        Ok(Self {
            kind,
            stem: KIND.to_owned(),
            module,
            manifest: None,
            hash,
            built_in: true,
        })
    }
}

/// A random seed. It has only 32 bits, so that it is easy to retype.
fn drawn() -> Result<u64, ActionError> {
    let mut bytes = [0; 4];
    getrandom::fill(&mut bytes)
        .map_err(|error| ActionError::failed(format!("no randomness from the system: {error}")))?;
    Ok(u32::from_le_bytes(bytes).into())
}

/// Generates JSON payloads of exactly `bytes` bytes each.
fn payloads(rng: &mut Dice, bytes: usize) -> Vec<Bytes> {
    let generate = |n: usize| {
        let mut text = format!(r#"{{"n":{n},"text":""#);
        while text.len() + 2 < bytes {
            text.push(char::from(b'a' + rng.below(26) as u8));
        }
        Bytes::from(text + "\"}")
    };

    let count = (PAYLOADS_BYTES_MAX / bytes.max(1)).clamp(1, PAYLOADS);
    (0..count).map(generate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_json_of_the_size_that_was_asked_for_and_follow_from_the_seed() {
        for bytes in [32, 150, 1 << 20] {
            let all = payloads(&mut Dice::new(7), bytes);
            for payload in &all {
                assert_eq!(payload.len(), bytes);
                let value: serde_json::Value = serde_json::from_slice(payload).expect("JSON");
                assert!(value["n"].is_u64() && value["text"].is_string());
            }
            assert_eq!(all, payloads(&mut Dice::new(7), bytes));
            assert_ne!(all, payloads(&mut Dice::new(8), bytes));
        }
    }
}
