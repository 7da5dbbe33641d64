//! The arguments of `dev`.

use std::path::PathBuf;

use clap::Args;

/// Flags of `dev`.
#[derive(Debug, Args)]
#[command(
    after_help = "The store is .hourhand/dev.db in the working directory. Only --store and HOURHAND_DEV_STORE change it, so that \
                        no other jobs run by accident.\nTo enqueue a job, type `KIND PAYLOAD` on stdin."
)]
pub struct DevArgs {
    /// Directories of handler projects [default: the working directory, or after `init` its crates of handlers and its handlers directory]
    #[arg(value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
    /// Drain an outbox table even in a handler project, or if it has rows that were sent to another store. Those rows become jobs again
    #[arg(long)]
    pub(crate) take_outbox: bool,
    /// Build Rust handlers exactly as `handler build` ships them [default: an incremental build, with files and lines in call stacks]
    #[arg(long)]
    pub(crate) release: bool,
    /// Don't fire schedules [default: they fire as on a runner, with real requests]
    #[arg(long)]
    pub(crate) no_schedules: bool,
}
