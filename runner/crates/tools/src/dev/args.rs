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
    /// Directories of handler projects [default: the working directory]
    #[arg(value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
}
