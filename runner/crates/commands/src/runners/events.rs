//! `events`: lists the events of the fleet, or acknowledges one.

use clap::{Args, Subcommand};
use hourhand_admin::json::event_out::FleetEventOut;
use hourhand_admin::operate::actions;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_fleet::events::{self, FleetEventRecord, FleetEventType};
use hourhand_util::units::rfc3339;

use crate::context::CommandContext;
use crate::jobs::listing;
use crate::print::table::TextTable;

/// Arguments of `events`.
#[derive(Debug, Args)]
pub struct FleetEventsArgs {
    /// List only these sorts: `data_lost`, `release`, `reload`, `runner_lost`, `schedule_skipped`, `enqueues_refused`, `action`, `alert`
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    only: Vec<FleetEventType>,
    #[command(subcommand)]
    command: Option<FleetEventsCommand>,
}

#[derive(Debug, Subcommand)]
enum FleetEventsCommand {
    /// Acknowledge an event, such as lost data. That ends its problem
    Ack {
        /// Id of the event
        id: String,
    },
}

/// Runs `events`.
pub async fn run(
    context: &mut CommandContext,
    args: &FleetEventsArgs,
) -> Result<ExitCode, ActionError> {
    let store = context.open_store()?;

    if let Some(FleetEventsCommand::Ack { id }) = &args.command {
        if !args.only.is_empty() {
            return Err(ActionError::usage(
                "--only filters the list of events: leave it out for `events ack`",
            ));
        }

        let event =
            actions::acknowledge_event(&*store, id, &context.machine.user_at_host()).await?;
        let text = describe_event(&event);
        context.out.json_or_text(&FleetEventOut::from(event), &text);
        return Ok(ExitCode::Done);
    }

    let mut list = events::list(&*store).await?;
    list.retain(|event| args.only.is_empty() || args.only.contains(&event.sort));
    if context.out.is_json() {
        listing::print_json_list(context, list.into_iter().map(FleetEventOut::from).collect());
        return Ok(ExitCode::Done);
    }

    // As in a log, the latest event is next to the prompt.
    let mut table = TextTable::new(&["id", "time", "by", "event"]);
    for event in list.iter().rev() {
        table.add_row([
            &event.id,
            &rfc3339(event.last_ms),
            event.by.as_deref().unwrap_or("-"),
            &describe_event(event),
        ]);
    }
    table.print(&mut context.out, "no events");
    Ok(ExitCode::Done)
}

fn describe_event(event: &FleetEventRecord) -> String {
    let mut text = event.text.clone();
    if event.count > 1 {
        text += &format!(" ({} times since {})", event.count, rfc3339(event.first_ms));
    }
    match &event.acknowledged_by {
        Some(who) => format!("{text}; acknowledged by {who}"),
        None if event.needs_acknowledgement() => format!("NOT ACKNOWLEDGED: {text}"),
        None => text,
    }
}
