//! `shards`: spreads a namespace over the nodes of a Redis Cluster.

use clap::Subcommand;
use hourhand_admin::operate::actions;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_config::{StoreSettings, setup};
use hourhand_core::names::Name;

use crate::context::CommandContext;
use crate::print::table::TextTable;

/// Commands of `shards`.
#[derive(Debug, Subcommand)]
pub enum ShardsCommand {
    /// List the shards with their nodes and jobs, and the queues with buckets
    List,
    /// Spread new jobs over this number of shards, each queue in one of them. Existing jobs stay where they are
    Set {
        /// Number of shards, 1 to 16
        shards: usize,
    },
    /// Spread the new jobs of one queue over several shards
    Buckets {
        /// Name of the queue. It need not have jobs yet
        queue: Name,
        /// Number of buckets, from 1 to the number of shards
        buckets: usize,
    },
}

/// Runs `shards`.
pub async fn run(
    context: &mut CommandContext,
    command: &ShardsCommand,
) -> Result<ExitCode, ActionError> {
    let settings = StoreSettings::resolve(&context.layers)?;
    let store = setup::open_cluster(&settings)?.ok_or_else(|| {
        ActionError::usage(
            "this store can't have shards: expected a Redis Cluster (--store redis+cluster://host:port)",
        )
    })?;

    match command {
        ShardsCommand::List => {}
        ShardsCommand::Set { shards } => {
            store.set_shards(*shards).await?;
            actions::report(format!("shards set to {shards}"));
        }
        ShardsCommand::Buckets { queue, buckets } => {
            store.set_buckets(queue, *buckets).await?;
            actions::report(format!("buckets of queue {queue} set to {buckets}"));
        }
    }

    let sharding = store.sharding().await?;
    if context.out.is_json() {
        context.out.json_line(&sharding);
        return Ok(ExitCode::Done);
    }

    let mut table = TextTable::new(&[
        "shard", "slot", "node", "waiting", "running", "outbox", "enqueued", "notes",
    ]);
    for shard in &sharding.items {
        let names = [
            shard.shard.to_string(),
            shard.slot.to_string(),
            shard.node.clone(),
        ];
        let counts = [
            shard.waiting,
            shard.running,
            shard.outbox,
            shard.enqueued_total,
        ]
        .map(|n| n.to_string());
        let notes = if shard.shard < sharding.shards {
            ""
        } else {
            "gets no new jobs"
        };
        table.add_row(names.into_iter().chain(counts).chain([notes.to_owned()]));
    }
    table.print(&mut context.out, "");

    for (queue, buckets) in &sharding.buckets {
        context
            .out
            .line(&format!("queue {queue} has {buckets} buckets"));
    }
    Ok(ExitCode::Done)
}
