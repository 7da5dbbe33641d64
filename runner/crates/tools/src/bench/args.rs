//! The arguments of `bench`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use hourhand_core::names::Name;

/// What `bench` measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum BenchmarkPart {
    /// Jobs/s: enqueued one at a time, by 16 callers and 250 per call; then claimed, run and settled
    Throughput,
    /// Start delay of jobs: on an idle runner, and at half of its throughput
    Lateness,
    /// Throughput with and without many scheduled jobs, interleaved
    Backlog,
    /// Bytes of a scheduled job in the store, and of a runner: idle, after its jobs, and with 1,000 running jobs
    Memory,
    /// Time from killing a runner with 64 running jobs until another has run them again
    Recovery,
    /// Jobs that ran twice on two runners: there must be none
    Duplicates,
    /// Time from installing a new handler until its first job has ended
    Reload,
    /// What a job costs: bytes in the store, and CPU time of store and runner at 1,000 jobs/s
    Cost,
    /// All of these
    All,
}

impl BenchmarkPart {
    /// The name of the part on the command line.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Throughput => "throughput",
            Self::Lateness => "lateness",
            Self::Backlog => "backlog",
            Self::Memory => "memory",
            Self::Recovery => "recovery",
            Self::Duplicates => "duplicates",
            Self::Reload => "reload",
            Self::Cost => "cost",
            Self::All => "all",
        }
    }
}

/// Flags of `bench`.
#[derive(Debug, Args)]
#[command(
    after_help = "Don't run this command on a server in production. It touches no other jobs, but it slows \
                  other programs down, and they change its figures.\nThe command starts its own runners. It \
                  uses its own namespaces on Redis, or its own directory beside an embedded store, and \
                  deletes them afterwards. They stay after `kill -9`, so their names are printed at the \
                  start. The command refuses work that would take more than half of the store's free memory \
                  or disk space.\nExit codes: 0 measured, even below the minimums of --budget; 1 failed or \
                  interrupted, or a job was lost or ran twice without a crash."
)]
pub struct BenchArgs {
    /// What to measure [default: all]
    #[arg(value_enum, value_name = "PART")]
    pub(crate) parts: Vec<BenchmarkPart>,
    /// Jobs per round, at least 100
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(100..=100_000_000))]
    pub jobs: u64,
    /// Bytes of each payload, 32 to 1048576: JSON, `{"n": NUMBER, "text": PADDING}`
    #[arg(long, value_name = "BYTES", default_value_t = 150, value_parser = clap::value_parser!(u32).range(32..=1_048_576))]
    pub payload: u32,
    /// Use the bytes of this file as payload of each job
    #[arg(long, value_name = "FILE", conflicts_with = "payload")]
    pub(crate) payload_file: Option<PathBuf>,
    /// Module of the handler to measure, with the manifest beside it [default: a command that does nothing]
    #[arg(long, value_name = "FILE")]
    pub handler: Option<PathBuf>,
    /// Kind of the jobs [default: the only one that the handler serves]
    #[arg(long, value_name = "KIND", requires = "handler")]
    pub kind: Option<Name>,
    /// Scheduled jobs for `backlog` and `memory`, at least 100
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(100..=100_000_000))]
    pub(crate) backlog: u64,
    /// Rounds of each part: the medians are reported
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) rounds: u32,
    /// Duration of `throughput` in seconds, with as many jobs as needed, all enqueued before it starts
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub(crate) seconds: Option<u32>,
    /// Seed of payloads and due times [default: random, and printed]
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Show the minimum and the target beside each figure
    #[arg(long)]
    pub(crate) budget: bool,
}
