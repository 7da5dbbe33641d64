//! `state`: lists, reads, sets and deletes the state of handlers.

use std::collections::BTreeMap;
use std::ffi::OsString;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Subcommand;
use hourhand_admin::operate::actions;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_core::effects::{
    RESERVED_PREFIX, StateBucketSummary, StateEntry, StateValue, is_reserved,
};
use hourhand_core::names::Name;
use hourhand_store::records::own::InternalStateBucket;
use hourhand_store::{HandlerStateStore, Page};
use serde::Serialize;
use serde_json::json;

use super::listing;
use crate::context::CommandContext;
use crate::input::payload;
use crate::print::confirm::confirm;
use crate::print::output::print_note;
use crate::print::show::preview_bytes;
use crate::print::table::TextTable;

/// Commands of `state`.
#[derive(Debug, Subcommand)]
pub enum HandlerStateCommand {
    /// List all buckets, or the entries of one
    List {
        /// Name of the bucket
        bucket: Option<Name>,
    },
    /// Print the value of an entry, byte for byte
    Get {
        /// Name of the bucket
        bucket: Name,
        /// Key of the entry
        key: String,
    },
    /// Set an entry, and replace its old value
    Set {
        /// Name of the bucket
        bucket: Name,
        /// Key of the entry
        key: String,
        /// Value of the entry: text, @FILE or - for stdin
        #[arg(value_name = "VALUE|@FILE|-", allow_hyphen_values = true)]
        value: OsString,
    },
    /// Delete an entry, or a whole bucket
    ///
    /// For a whole bucket, the command asks for confirmation. It deletes nothing if the bucket gains entries meanwhile.
    Delete {
        /// Name of the bucket
        bucket: Name,
        /// Key of the entry [default: the whole bucket]
        key: Option<String>,
        /// Do not ask for confirmation before deleting a whole bucket
        #[arg(long)]
        yes: bool,
    },
}

/// An entry in JSON. A value that is not text is `value_base64`.
#[derive(Debug, Serialize)]
struct StateEntryOut<'a> {
    bucket: &'a str,
    key: &'a str,
    #[serde(flatten)]
    value: StateValueOut<'a>,
    version: u64,
}

#[derive(Debug, Serialize)]
enum StateValueOut<'a> {
    #[serde(rename = "value")]
    Text(&'a str),
    #[serde(rename = "value_base64")]
    Bytes(String),
}

impl<'a> StateEntryOut<'a> {
    fn new(bucket: &'a Name, key: &'a str, found: &'a StateValue) -> Self {
        let value = match std::str::from_utf8(&found.value) {
            Ok(text) => StateValueOut::Text(text),
            Err(_) => StateValueOut::Bytes(BASE64.encode(&found.value)),
        };
        Self {
            bucket: bucket.as_str(),
            key,
            value,
            version: found.version,
        }
    }
}

/// Rejects a command on one of Hourhand's own buckets, and a write to any reserved name.
fn check_bucket_access(command: &HandlerStateCommand) -> Result<(), ActionError> {
    let (bucket, is_write) = match command {
        HandlerStateCommand::List { bucket: None } => return Ok(()),
        HandlerStateCommand::List {
            bucket: Some(bucket),
        }
        | HandlerStateCommand::Get { bucket, .. } => (bucket, false),
        HandlerStateCommand::Set { bucket, .. } | HandlerStateCommand::Delete { bucket, .. } => {
            (bucket, true)
        }
    };

    // A handler of 0.3 may have filled a bucket with a reserved name. That one can still be read.
    if InternalStateBucket::named(bucket).is_some() || (is_write && is_reserved(bucket)) {
        let purpose = InternalStateBucket::named(bucket)
            .map_or("Hourhand's own records", InternalStateBucket::purpose);
        return Err(ActionError::usage(format!(
            "expected a bucket of handlers, got {bucket}, which is reserved for {purpose}: only Hourhand uses buckets that begin with `{RESERVED_PREFIX}`"
        )));
    }
    Ok(())
}

/// Runs `state`.
pub async fn run(
    context: &mut CommandContext,
    command: &HandlerStateCommand,
) -> Result<ExitCode, ActionError> {
    check_bucket_access(command)?;

    // Setting an entry may be the first write, so it creates a missing store.
    let sets = matches!(command, HandlerStateCommand::Set { .. });
    let store = if sets {
        context.open_or_create_store()?
    } else {
        context.open_store()?
    };

    match command {
        HandlerStateCommand::List { bucket: None } => list_buckets(context, &*store).await?,
        HandlerStateCommand::List {
            bucket: Some(bucket),
        } => list_entries(context, &*store, bucket).await?,
        HandlerStateCommand::Get { bucket, key } => {
            print_entry(context, &*store, bucket, key).await?
        }
        HandlerStateCommand::Set { bucket, key, value } => {
            let value = payload::read(Some(value), None)?;
            let unsure =
                |error| ActionError::from_store_write(error, &describe_entry(bucket, key), "set");
            let version = store.set_state(bucket, key, &value).await.map_err(unsure)?;
            actions::report(format!("state in bucket {bucket} set"));
            context.out.json_or_text(
                &StateEntryOut::new(bucket, key, &StateValue { value, version }),
                &format!("{} set", describe_entry(bucket, key)),
            );
        }
        HandlerStateCommand::Delete {
            bucket,
            key: Some(key),
            ..
        } => {
            let unsure = |error| {
                ActionError::from_store_write(error, &describe_entry(bucket, key), "deleted")
            };
            if !store.delete_state(bucket, key).await.map_err(unsure)? {
                return Err(missing_entry_error(bucket, key));
            }
            actions::report(format!("state in bucket {bucket} deleted"));
            print_deleted_count(context, bucket, 1);
        }
        HandlerStateCommand::Delete {
            bucket,
            key: None,
            yes,
        } => {
            delete_bucket(context, &*store, bucket, *yes).await?;
        }
    }
    Ok(ExitCode::Done)
}

fn describe_entry(bucket: &Name, key: &str) -> String {
    format!("{key:?} in bucket {bucket}")
}

fn missing_entry_error(bucket: &Name, key: &str) -> ActionError {
    ActionError::not_found(format!("there is no {}", describe_entry(bucket, key)))
}

async fn list_buckets(
    context: &mut CommandContext,
    store: &dyn HandlerStateStore,
) -> Result<(), ActionError> {
    #[derive(Serialize)]
    struct StateBucketOut {
        bucket: Name,
        entries: u64,
        bytes: u64,
    }

    let mut buckets = Page::all(|cursor| store.buckets(cursor)).await?;
    buckets.retain(|summary| InternalStateBucket::named(&summary.bucket).is_none());

    if context.out.is_json() {
        let to_json = |summary: StateBucketSummary| StateBucketOut {
            bucket: summary.bucket,
            entries: summary.entries,
            bytes: summary.bytes,
        };
        listing::print_json_list(context, buckets.into_iter().map(to_json).collect());
        return Ok(());
    }

    let mut table = TextTable::new(&["bucket", "entries", "bytes"]);
    for summary in buckets {
        table.add_row([
            summary.bucket.to_string(),
            summary.entries.to_string(),
            summary.bytes.to_string(),
        ]);
    }
    table.print(&mut context.out, "no state yet");
    Ok(())
}

async fn list_entries(
    context: &mut CommandContext,
    store: &dyn HandlerStateStore,
    bucket: &Name,
) -> Result<(), ActionError> {
    // Two pages may have the same entry.
    let entries = Page::all(|cursor| store.state_page(bucket, cursor)).await?;
    let entries: BTreeMap<String, StateValue> = entries
        .into_iter()
        .map(|StateEntry { key, found }| (key, found))
        .collect();
    if entries.is_empty() {
        return Err(empty_bucket_error(bucket));
    }

    if context.out.is_json() {
        let items = entries
            .iter()
            .map(|(key, found)| StateEntryOut::new(bucket, key, found))
            .collect();
        listing::print_json_list(context, items);
        return Ok(());
    }

    let mut table = TextTable::new(&["key", "version", "value"]);
    for (key, found) in &entries {
        table.add_row([
            key.clone(),
            found.version.to_string(),
            preview_bytes(&found.value),
        ]);
    }
    table.print(&mut context.out, "");
    Ok(())
}

fn empty_bucket_error(bucket: &Name) -> ActionError {
    ActionError::not_found(format!("bucket {bucket} is empty"))
}

/// Prints a value byte for byte, or as text on a terminal.
async fn print_entry(
    context: &mut CommandContext,
    store: &dyn HandlerStateStore,
    bucket: &Name,
    key: &str,
) -> Result<(), ActionError> {
    let mut found = store.read_state(bucket, &[key.to_owned()]).await?;
    let Some(found) = found.values.pop().flatten() else {
        return Err(missing_entry_error(bucket, key));
    };

    if context.out.is_json() {
        context
            .out
            .json_line(&StateEntryOut::new(bucket, key, &found));
    } else if context.out.terminal_width().is_some() {
        context.out.line(&preview_bytes(&found.value));
    } else {
        context.out.bytes(&found.value);
    }
    Ok(())
}

/// Deletes a whole bucket. Asks first unless `yes`.
async fn delete_bucket(
    context: &mut CommandContext,
    store: &dyn HandlerStateStore,
    bucket: &Name,
    yes: bool,
) -> Result<(), ActionError> {
    let before = store.read_state(bucket, &[]).await?;
    if before.entries == 0 {
        return Err(empty_bucket_error(bucket));
    }

    if !yes {
        let question = format!(
            "delete the {} entries in bucket {bucket}? [y/N] ",
            before.entries
        );
        confirm("state delete", async || Ok(question)).await?;
        let entries = store.read_state(bucket, &[]).await?.entries;
        if entries > before.entries {
            return Err(ActionError::conflict(format!(
                "bucket {bucket} has {entries} entries now: nothing was deleted. Run the command again"
            )));
        }
    }

    let mut deleted = 0;
    loop {
        let (count, has_more) = store.empty_bucket(bucket).await.map_err(|error| {
            if deleted > 0 {
                print_note(&format!(
                    "entries deleted before the store failed: {deleted}"
                ));
            }
            ActionError::from_store_write(error, "more entries", "deleted")
        })?;
        deleted += count;
        actions::report_many(count, format!("state in bucket {bucket} deleted"));
        if !has_more {
            break;
        }
    }

    print_deleted_count(context, bucket, deleted);
    Ok(())
}

fn print_deleted_count(context: &mut CommandContext, bucket: &Name, deleted: u64) {
    let answer = json!({ "bucket": bucket.as_str(), "deleted": deleted });
    context
        .out
        .json_or_text(&answer, &format!("{deleted} deleted"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_is_not_text_is_base64() {
        let bucket = Name::new("b").expect("a name");
        let json = |value: &'static [u8]| {
            let found = StateValue {
                value: value.into(),
                version: 7,
            };
            serde_json::to_string(&StateEntryOut::new(&bucket, "k", &found)).expect("serialises")
        };
        assert_eq!(
            json(b"1"),
            r#"{"bucket":"b","key":"k","value":"1","version":7}"#
        );
        assert_eq!(
            json(b"\xff"),
            r#"{"bucket":"b","key":"k","value_base64":"/w==","version":7}"#
        );
    }
}
