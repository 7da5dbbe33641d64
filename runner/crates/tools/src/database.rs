//! `database`: prints what the application's databases need.

use clap::{Subcommand, ValueEnum};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_core::names::Name;
use hourhand_sql::{SqlDialect, outbox, receipts};
use serde_json::json;

const DIALECTS: [(&str, SqlDialect); 5] = [
    ("postgres", SqlDialect::Postgres),
    ("postgresql", SqlDialect::Postgres),
    ("mysql", SqlDialect::Mysql),
    ("mariadb", SqlDialect::Mysql),
    ("sqlite", SqlDialect::Sqlite),
];
/// The same in all dialects. Only the application's receivers use this table.
const RECEIVED_TABLE_SCHEMA: &str =
    "create table hourhand_received (id varchar(64) not null primary key, received_ms bigint not null);
create index hourhand_received_ms on hourhand_received (received_ms);
";

/// Commands of `database`.
#[derive(Debug, Subcommand)]
pub enum DatabaseCommand {
    /// Print the SQL that creates Hourhand's tables, for your migrations. The command changes nothing in the database
    Schema {
        /// A database of the settings file, or a dialect: postgres, mysql, mariadb or sqlite
        name: String,
        /// Print only this table [default: receipts, and outbox if the database has that setting]
        #[arg(long)]
        table: Option<SchemaTableChoice>,
    },
}

/// The tables in the application's database.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum SchemaTableChoice {
    /// hourhand_receipts, for writes of handlers that count exactly once
    Receipts,
    /// hourhand_outbox, for jobs that the application enqueues in its transactions
    Outbox,
    /// hourhand_received, for writes of the application's own functions that count exactly once
    Received,
}

/// Runs `database`.
pub async fn run(
    context: &mut CommandContext,
    command: &DatabaseCommand,
) -> Result<ExitCode, ActionError> {
    let DatabaseCommand::Schema { name, table } = command;
    hourhand_config::all_problems(&context.layers, &context.machine).into_result(())?;

    let dialect = resolve_dialect(context, name)?;
    let settings = context
        .layers
        .operator()
        .databases
        .values()
        .find(|settings| settings.name.as_str() == name);

    let has_outbox = settings.is_some_and(|settings| settings.outbox.is_some());
    let sql = match table {
        Some(SchemaTableChoice::Outbox) => outbox::schema(dialect).to_owned(),
        Some(SchemaTableChoice::Received) => RECEIVED_TABLE_SCHEMA.to_owned(),
        None if has_outbox => [receipts::schema(dialect), outbox::schema(dialect)].join("\n"),
        Some(SchemaTableChoice::Receipts) | None => receipts::schema(dialect).to_owned(),
    };

    if context.out.is_json() {
        context
            .out
            .json_line(&json!({"dialect": dialect.as_str(), "sql": sql}));
    } else {
        context.out.bytes(sql.as_bytes());
    }
    Ok(ExitCode::Done)
}

/// The dialect of the database with this name, or else the dialect with this name.
fn resolve_dialect(context: &CommandContext, name: &str) -> Result<SqlDialect, ActionError> {
    const OR_DIALECT: &str = "a dialect (postgres, mysql, mariadb, sqlite)";

    let databases = &context.layers.operator().databases;
    let valid_name = Name::new(name).ok();
    if let Some(settings) = valid_name.as_ref().and_then(|name| databases.get(name)) {
        let address = settings.read_url().map_err(|reason| {
            ActionError::usage(format!(
                "databases.{name}.url: {reason}; correct that, or name {OR_DIALECT}"
            ))
        })?;
        return Ok(address.dialect());
    }

    if let Some((_, dialect)) = DIALECTS.iter().find(|(word, _)| *word == name) {
        return Ok(*dialect);
    }

    let configured: Vec<&str> = databases.keys().map(Name::as_str).collect();
    let configured = if configured.is_empty() {
        "it has none".to_owned()
    } else {
        configured.join(", ")
    };
    // An invalid name is not quoted: it may be a URL with its password.
    let got = if valid_name.is_some() {
        name
    } else {
        "another text"
    };
    Err(ActionError::usage(format!(
        "expected a database of the settings file ({configured}) or {OR_DIALECT}, got {got}"
    )))
}
