//! The PostgreSQL server that a handler's own driver connects to. Its sockets are buffers, and each statement takes the path
//! of those of `hourhand:job/sql`.
//!
//! It answers when the guest polls. By then each of the guest's tasks has sent what it can, and the order of the answers
//! depends on nothing else, so a replay has the same.

mod connection;
mod control;
mod messages;
mod replies;
mod session;
pub(crate) mod sockets;
#[cfg(test)]
mod tests;

use hourhand_sql::relay::{RelayedAction, RelayedCall};
use hourhand_sql::{OversizeResultPolicy, ResultSet, Statement};

use self::connection::Connection;
use self::session::{EndpointError, StatementRunner};
use self::sockets::SharedPipe;
use super::host::{StatementError, denial_message, run_statement};
use crate::attempt::checkpoint::stop_or_yield;
use crate::attempt::guest::GuestInstanceData;
use crate::capabilities::linkers::HostFunctionName;
use crate::limits::host_usage::reserve_reply_buffer;

const FEATURE_NOT_SUPPORTED: &str = "0A000";
const INSUFFICIENT_PRIVILEGE: &str = "42501";
const PROGRAM_LIMIT_EXCEEDED: &str = "54000";

/// The connections of one guest.
#[derive(Default)]
pub(crate) struct PostgresEndpoint {
    clients: Vec<Client>,
}

struct Client {
    pipe: SharedPipe,
    connection: Connection,
    /// The memory of the connection after its last message, in bytes.
    held_bytes: usize,
}

/// Answers all that the guest has sent on its sockets.
///
/// # Errors
/// The trap that ends the guest.
pub(crate) async fn serve(guest: &mut GuestInstanceData) -> wasmtime::Result<()> {
    let Some(mut endpoint) = guest.capabilities.postgres_endpoint.take() else {
        return Ok(());
    };

    // Boxed, so that the polls of other guests stay small.
    Box::pin(endpoint.serve(guest)).await?;
    guest.capabilities.postgres_endpoint = Some(endpoint);
    Ok(())
}

impl PostgresEndpoint {
    async fn serve(&mut self, guest: &mut GuestInstanceData) -> wasmtime::Result<()> {
        for client in &mut self.clients {
            let mut pipe = client.pipe.lock();
            client
                .connection
                .receive(&pipe.take_sent(), pipe.is_closed_by_guest);
            client.held_bytes = client.connection.memory_bytes() + pipe.memory_bytes();
        }

        loop {
            let held_bytes: usize = self.clients.iter().map(|client| client.held_bytes).sum();
            reserve_reply_buffer(guest, held_bytes as u64)?;
            stop_or_yield(guest).await?;

            let Some(index) = self.next_client() else {
                break;
            };
            let is_beside_transaction = self.has_other_transaction(index);
            let client = &mut self.clients[index];
            let reply = client
                .connection
                .answer_next(guest, is_beside_transaction)
                .await?;

            let mut pipe = client.pipe.lock();
            pipe.deliver(&reply, client.connection.has_ended());
            client.held_bytes = client.connection.memory_bytes() + pipe.memory_bytes();
        }

        self.clients.retain(|client| {
            !(client.connection.has_ended() && client.pipe.lock().is_dropped_by_guest)
        });
        Ok(())
    }

    /// A connection with a transaction comes first. A driver sends the rollback of a dropped transaction from another task,
    /// so it may arrive together with the next `BEGIN`.
    fn next_client(&self) -> Option<usize> {
        let connections = self.clients.iter().map(|client| &client.connection);
        let waiting = connections
            .enumerate()
            .filter(|(_, connection)| connection.has_message());
        let (index, _) =
            waiting.min_by_key(|(_, connection)| !connection.session.is_in_transaction())?;
        Some(index)
    }

    /// Whether another connection to the same database has a transaction.
    fn has_other_transaction(&self, index: usize) -> bool {
        let own = &self.clients[index].connection.session;
        let mut sessions = self.clients.iter().map(|client| &client.connection.session);

        !own.is_in_transaction()
            && sessions.any(|other| other.is_in_transaction() && other.database == own.database)
    }
}

impl StatementRunner for GuestInstanceData {
    fn check_grant(&mut self, database: &str) -> Result<(), EndpointError> {
        let grants = &self.capabilities.grants().sql;
        if grants.iter().any(|grant| grant.name.as_str() == database) {
            return Ok(());
        }

        let denial = denial_message(database, &self.manifest_file());
        self.capabilities.last_denial = Some(denial.clone());
        Err(StatementError::Denied(denial).into())
    }

    fn admit(&mut self) -> Result<(), EndpointError> {
        let name = HostFunctionName {
            interface: "sql",
            function: "run",
        };
        self.capabilities
            .admit_call(name)
            .map_err(EndpointError::Trap)
    }

    async fn checkpoint(&mut self) -> Result<(), EndpointError> {
        stop_or_yield(self).await.map_err(EndpointError::Trap)
    }

    async fn run(
        &mut self,
        database: &str,
        text: &str,
        call: &RelayedCall<'_>,
    ) -> Result<ResultSet, EndpointError> {
        let parameters = match call.action {
            RelayedAction::Execute(binding) => binding.values(),
            _ => Vec::new(),
        };
        let statement = Statement {
            parameters: &parameters,
            relayed: Some(call),
            ..Statement::new(text)
        };
        Ok(run_statement(self, database, statement, OversizeResultPolicy::Fail).await?)
    }
}

impl From<StatementError> for EndpointError {
    fn from(error: StatementError) -> Self {
        match error {
            StatementError::Trap(trap) => Self::Trap(trap),
            StatementError::Failed(error) => Self::ForDriver(error),
            StatementError::Denied(reason) => Self::new(INSUFFICIENT_PRIVILEGE, reason),
            StatementError::Limit(reason) => Self::new(PROGRAM_LIMIT_EXCEEDED, reason),
            StatementError::Invalid(reason)
            | StatementError::InvalidInFile { reason, .. }
            | StatementError::Unavailable(reason) => Self::new(FEATURE_NOT_SUPPORTED, reason),
        }
    }
}
