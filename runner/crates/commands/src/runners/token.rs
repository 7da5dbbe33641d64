//! `token`: adds, lists and revokes tokens of the HTTP API.

use clap::Subcommand;
use hourhand_admin::operate::actions;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_store::StoredApiToken;
use hourhand_util::units::rfc3339;
use hourhand_web::api::access::tokens::{
    NewApiToken, TokenRecord, TokenRights, TokenRole, check_name,
};
use serde::Serialize;

use crate::context::CommandContext;
use crate::jobs::listing;
use crate::print::output::print_note;
use crate::print::table::TextTable;

/// Commands of `token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Add a token and print it: this is the only time that it is shown
    Add {
        /// Name of the token, shown on the jobs that it enqueues or changes
        name: Name,
        /// Roles of the token, separated by commas
        #[arg(long, required = true, value_delimiter = ',')]
        role: Vec<TokenRole>,
        /// Kinds that the token may enqueue, change and see [default: all]
        #[arg(long, value_delimiter = ',', value_name = "A,B")]
        kinds: Vec<Name>,
        /// Queues that the token may use and see; needs --kinds [default: those with the names of its kinds, or all]
        #[arg(long, value_delimiter = ',', value_name = "A,B")]
        queues: Vec<Name>,
        /// Let the token read payloads, results and logs
        #[arg(long)]
        payloads: bool,
    },
    /// List the tokens, without their secrets
    List,
    /// Revoke a token. It stops working within a second
    Revoke {
        /// Name of the token
        name: Name,
    },
}

/// A token in the answers.
#[derive(Debug, Serialize)]
struct ApiTokenOut<'a> {
    name: &'a str,
    #[serde(flatten)]
    rights: TokenRights,
    created_at: String,
    created_by: String,
}

#[derive(Serialize)]
struct TokenAddedOut<'a> {
    name: &'a str,
    token: &'a str,
}

#[derive(Serialize)]
struct TokenRevokedOut<'a> {
    name: &'a str,
    revoked: bool,
}

/// Runs `token`.
pub async fn run(
    context: &mut CommandContext,
    command: &TokenCommand,
) -> Result<ExitCode, ActionError> {
    match command {
        TokenCommand::Add {
            name,
            role,
            kinds,
            queues,
            payloads,
        } => {
            check_name(name)?;
            let queues = if queues.is_empty() { kinds } else { queues }.clone();
            if role.contains(&TokenRole::Deploy) && !queues.is_empty() {
                return Err(ActionError::usage(
                    "a token with the role deploy replaces the handlers of all kinds and queues: leave out --kinds and --queues",
                ));
            }

            if kinds.is_empty() && !queues.is_empty() {
                return Err(ActionError::usage(
                    "expected --kinds with --queues: a job of any kind can go into a queue, so the token could reach every \
                     handler. Add the kinds that it may use",
                ));
            }

            let rights = TokenRights {
                roles: role.clone(),
                queues,
                kinds: kinds.clone(),
                payloads: *payloads,
            };
            add_token(context, name, &rights).await?;
        }
        TokenCommand::List => list_tokens(context).await?,
        TokenCommand::Revoke { name } => revoke_token(context, name).await?,
    }
    Ok(ExitCode::Done)
}

async fn add_token(
    context: &mut CommandContext,
    name: &Name,
    rights: &TokenRights,
) -> Result<(), ActionError> {
    let record = TokenRecord::new(
        rights.clone(),
        clock::wall_ms(),
        context.machine.job_source(),
    );
    let token = NewApiToken::new(name.clone(), record)
        .map_err(|error| ActionError::failed(format!("cannot make a token: {error}")))?;

    let store = context.open_store()?;
    let others = store.tokens().await?;
    if !store.add_token(&token.stored).await? {
        return Err(ActionError::conflict(format!(
            "there is a token {name}: revoke it first, or choose another name"
        )));
    }
    actions::report(format!("token {name} added"));

    let answer = TokenAddedOut {
        name: name.as_str(),
        token: &token.text,
    };
    context.out.json_or_text(&answer, &token.text);
    if let Some(warning) = shared_queue_warning(rights, &others) {
        print_note(&format!("warning: {warning}"));
    }
    Ok(())
}

async fn revoke_token(context: &mut CommandContext, name: &Name) -> Result<(), ActionError> {
    if !context.open_store()?.revoke_token(name).await? {
        return Err(ActionError::not_found(format!("there is no token {name}")));
    }
    actions::report(format!("token {name} revoked"));

    let answer = TokenRevokedOut {
        name: name.as_str(),
        revoked: true,
    };
    context
        .out
        .json_or_text(&answer, &format!("{name} revoked"));
    Ok(())
}

/// A warning if a new token shares a queue with one for other kinds.
fn shared_queue_warning(new: &TokenRights, others: &[StoredApiToken]) -> Option<String> {
    for token in others {
        let Some(TokenRecord { rights: other, .. }) = TokenRecord::parse(token) else {
            continue;
        };
        let has_disjoint_kinds =
            !other.kinds.is_empty() && other.kinds.iter().all(|kind| !new.kinds.contains(kind));
        let shared_queue = other.queues.iter().find(|queue| new.queues.contains(queue));

        if has_disjoint_kinds && let Some(queue) = shared_queue {
            return Some(format!(
                "token {} uses queue {queue} for other kinds. Both share its ids, its ordering keys and its pause: \
                 to keep them apart, give each a queue of its own",
                token.name
            ));
        }
    }
    None
}

async fn list_tokens(context: &mut CommandContext) -> Result<(), ActionError> {
    let tokens = context.open_store()?.tokens().await?;
    let mut items = Vec::with_capacity(tokens.len());
    for token in &tokens {
        let Some(record) = TokenRecord::parse(token) else {
            print_note(&format!(
                "warning: the record of token {} is damaged, and it does not work: revoke it",
                token.name
            ));
            continue;
        };
        items.push(ApiTokenOut {
            name: token.name.as_str(),
            rights: record.rights,
            created_at: rfc3339(record.created_ms),
            created_by: record.created_by,
        });
    }

    if context.out.is_json() {
        listing::print_json_list(context, items);
        return Ok(());
    }

    let mut table = TextTable::new(&[
        "name", "roles", "queues", "kinds", "payloads", "created", "by",
    ]);
    for item in items {
        let roles: Vec<String> = item.rights.roles.iter().map(ToString::to_string).collect();
        let listed = |names: &[Name]| match names {
            [] => "all".to_owned(),
            _ => names
                .iter()
                .map(Name::as_str)
                .collect::<Vec<_>>()
                .join(", "),
        };
        let reads_payloads = if item.rights.reads_payloads() {
            "yes"
        } else {
            "no"
        };

        table.add_row([
            item.name.to_owned(),
            roles.join(", "),
            listed(&item.rights.queues),
            listed(&item.rights.kinds),
            reads_payloads.to_owned(),
            item.created_at,
            item.created_by,
        ]);
    }
    table.print(&mut context.out, "no tokens");
    Ok(())
}
