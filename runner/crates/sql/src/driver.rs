//! What each driver does. Pool, retries and the rules of an attempt are the same for all, and are not here.

use std::time::Duration;

use async_trait::async_trait;

use crate::receipts::Receipt;
use crate::{Address, Bounds, Error, Rows, Settings, Trouble, Value, mysql, postgres, sqlite};

/// How long connecting and logging in may take, and how long ending a connection may take.
pub(crate) const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

/// A statement with the placeholders of its dialect.
#[derive(Debug, Clone, Copy)]
pub struct Query<'a> {
    /// One statement.
    pub text: &'a str,
    /// The values for its placeholders.
    pub parameters: &'a [Value],
    /// Its limits.
    pub bounds: Bounds,
}

/// One connection. Whenever a call leaves no transaction open, the session is as new: no setting, role, lock, cursor or
/// temporary table is left. After a future was dropped, the only call is [`Self::close`].
#[async_trait]
pub trait Connection: Send {
    /// Whether another call may follow. False after [`Error::Broken`], after an answer that was not read to its end, and
    /// if the server is known to have closed it. Never waits.
    fn is_usable(&mut self) -> bool;

    /// Runs a statement in a transaction of its own. After [`Error::Limit`], it has changed nothing.
    async fn alone(&mut self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error>;

    /// Reads the number that a frequent statement of the runner selects, if possible without any other statement. Only for a
    /// connection that no handler uses, as it may leave settings behind.
    async fn poll(&mut self, query: Query<'_>) -> Result<Option<i64>, Error> {
        Ok(self.alone(query, true).await?.number())
    }

    /// Begins a transaction at READ COMMITTED, inserts the receipt, and then runs the first statement. The insert waits
    /// for any other transaction with this key.
    ///
    /// After [`Error::Failed`], [`Error::Invalid`] and [`Error::Limit`], which are those of the first statement, the
    /// caller rolls back. After any other error no transaction is open, or the connection is not usable.
    async fn begin(&mut self, receipt: Option<Receipt<'_>>, first: Query<'_>) -> Result<Rows, Error>;

    /// Runs a further statement of the transaction. If the transaction has ended with it, that is an error, and the
    /// connection is not usable. After [`Error::Failed`], a rollback to a savepoint may follow.
    async fn run(&mut self, query: Query<'_>) -> Result<Rows, Error>;

    /// Writes the outcome into the receipt, and commits. If the receipt is gone, it rolls back and fails. No transaction
    /// is open afterwards. Only after [`Error::Broken`] is it unknown whether the transaction has committed.
    async fn commit(&mut self, outcome: Option<(Receipt<'_>, &[u8])>) -> Result<(), Error>;

    /// Rolls back, also if no transaction is open.
    async fn rollback(&mut self) -> Result<(), Error>;

    /// Checks that the server answers and takes writes. With `receipts`, also that their table is there, has
    /// transactions, and may be read and written. Changes nothing.
    ///
    /// # Errors
    /// [`Error::Unavailable`] or [`Error::Broken`].
    async fn check(&mut self, receipts: bool) -> Result<(), Error>;

    /// Ends the statement that may be running on the server, so that its locks are free, and disconnects.
    async fn close(self: Box<Self>);
}

/// Connects and logs in.
///
/// # Errors
/// The cause, and what to do.
pub async fn connect(address: &Address, settings: &Settings) -> Result<Box<dyn Connection>, Trouble> {
    let connecting = async {
        match address {
            Address::Postgres(server) => postgres::connect(server, settings).await,
            Address::Mysql(server) => mysql::connect(server, settings).await,
            Address::Sqlite(path) => sqlite::connect(path, settings).await,
        }
    };
    let silent = || format!("cannot connect: no answer within {} s", CONNECT_TIME_MAX.as_secs());
    tokio::time::timeout(CONNECT_TIME_MAX, connecting).await.unwrap_or_else(|_| Err(Trouble::down(silent())))
}
