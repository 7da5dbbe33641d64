//! The statements that the driver sends before and after those of a handler.

use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};

use super::Postgres;
use super::flight::{Role, Step};
use crate::Value;
use crate::receipts::Receipt;

/// The server's process, its isolation level, and whether it can notice during a statement that the runner has crashed.
pub(super) const PROBE: &str = "select pg_backend_pid(), current_setting('transaction_isolation'), \
    current_setting('client_connection_check_interval', true) is not null and version() like '%linux%'";

/// Comes before each statement, so it also undoes what a handler has set. A pooler would drop these settings from a
/// login, or pass them on to its other clients.
const SETUP: &str = "select current_setting('transaction_read_only'), set_config('statement_timeout', $2, $1), \
    set_config('idle_in_transaction_session_timeout', $3, $1), set_config('client_encoding', 'UTF8', $1), \
    set_config('datestyle', 'ISO', $1), set_config('extra_float_digits', '3', $1), set_config('bytea_output', 'hex', $1), \
    case when $4 then set_config('client_connection_check_interval', '1s', $1) end";

/// Returns to the role of the login, and to the search path of the URL or of the login.
const IDENTITY: &str = "select set_config('role', null, $1), set_config('search_path', $2, $1), \
    set_config('application_name', $3, $1)";

/// The insert may wait for another attempt. That time is taken from the timeout of the first statement.
const RECEIPT: &str = "insert into hourhand_receipts (job_key, job) values ($1, $2) returning \
    set_config('statement_timeout', \
    greatest(1, $3::int4 - 1000 * date_part('epoch', clock_timestamp() - now()))::int4::text, true)";

/// Divides by zero if the receipt is gone, so that the server skips the commit.
const OUTCOME: &str = "with changed as (update hourhand_receipts set outcome = $2 where job_key = $1 returning 1) \
    select 1 / count(*) from changed";

/// Needs each column, each right and the primary key.
pub(super) const RECEIPT_CHECKS: [&str; 2] = [
    "insert into hourhand_receipts (job_key, job) values (int4send(pg_backend_pid()), '') \
     on conflict (job_key) do update set outcome = ''::bytea",
    "delete from hourhand_receipts where job_key = int4send(pg_backend_pid()) returning job, outcome, written_at",
];

/// With [`UNLOCK`] and `deallocate all`, this is `DISCARD ALL`, which cannot share a flight with the commit.
const RESETS: [&str; 6] = [
    "reset all",
    "reset session authorization",
    "close all",
    "unlisten *",
    "discard temp",
    "discard sequences",
];
const UNLOCK: &str = "select pg_advisory_unlock_all()";
const UNLOCK_AND_LOOK: &str =
    "select exists (select from pg_prepared_statement() where from_sql), pg_advisory_unlock_all()";

/// Where settings end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Transaction,
    Session,
}

/// Rounds up, so that the runner's timeout comes before the server's. 0 would mean no timeout.
fn milliseconds(duration: Duration) -> Value {
    Value::Integer(i32::try_from(duration.as_millis() + 1).unwrap_or(i32::MAX).into())
}

fn time_left(deadline: Monotonic) -> Value {
    milliseconds(deadline.saturating_duration_since(monotonic()))
}

impl Postgres {
    fn own(&mut self, role: Role, text: &'static str, parameters: Vec<Value>) -> Step<'static> {
        Step::unnamed(role, text, parameters).named(&mut self.session.prepared)
    }

    pub(super) fn setup(&mut self, role: Role, scope: Scope, deadline: Monotonic) -> Step<'static> {
        let is_local = Value::Boolean(scope == Scope::Transaction);
        let (idle, watches) = (milliseconds(self.idle_timeout), Value::Boolean(self.can_watch_client));
        self.own(role, SETUP, vec![is_local, time_left(deadline), idle, watches])
    }

    fn identity(&mut self, scope: Scope) -> Step<'static> {
        let is_local = Value::Boolean(scope == Scope::Transaction);
        self.own(Role::Own, IDENTITY, vec![is_local, self.search_path.clone(), self.application_name.clone()])
    }

    /// Begins a transaction. While that is open, also after an error, a pooler keeps to one server connection.
    pub(super) fn opening(
        &mut self,
        is_read_only: bool,
        scope: Scope,
        deadline: Monotonic,
    ) -> Vec<Step<'static>> {
        let begin = match is_read_only {
            true => "begin isolation level read committed read only",
            false => "begin isolation level read committed",
        };
        self.needs_reset = true;
        self.asks_to_write = !is_read_only;
        let mut steps = match self.session.prepared.renew() {
            true => Vec::from([begin, "deallocate all"].map(|text| Step::unnamed(Role::Own, text, &[]))),
            false => vec![self.own(Role::Own, begin, vec![])],
        };
        steps.push(self.setup(Role::Setup, scope, deadline));
        if self.is_pooled || self.search_path != Value::Null {
            steps.push(self.identity(scope));
        }
        steps
    }

    pub(super) fn receipt(&mut self, receipt: Receipt<'_>, deadline: Monotonic) -> Step<'static> {
        let (key, job) = (Value::Bytes(receipt.key.to_vec()), Value::Text(receipt.job.replace('\0', "")));
        self.own(Role::Receipt, RECEIPT, vec![key, job, time_left(deadline)])
    }

    /// Commits, and resets the session.
    pub(super) fn closing(&mut self, outcome: Option<(Receipt<'_>, &[u8])>) -> Vec<Step<'static>> {
        let mut steps = Vec::new();
        // Deferred triggers run with the handler's role. And a pooler must not see the commit itself fail: it would
        // pass the server connection on before the reset.
        if self.is_pooled || outcome.is_some() {
            steps.push(self.own(Role::Own, "set constraints all immediate", vec![]));
        }
        if self.is_pooled {
            steps.push(self.own(Role::Own, "close all", vec![]));
        }
        if let Some((receipt, outcome)) = outcome {
            steps.push(self.identity(Scope::Transaction));
            let parameters = vec![Value::Bytes(receipt.key.to_vec()), Value::Bytes(outcome.to_vec())];
            steps.push(self.own(Role::Outcome, OUTCOME, parameters));
        }
        steps.push(self.own(Role::Commit, "commit", vec![]));
        steps.extend(self.reset());
        steps
    }

    /// Named statements stay. If a handler has added one, the next transaction begins by dropping them all.
    pub(super) fn reset(&mut self) -> Vec<Step<'static>> {
        let last: &[_] =
            if self.session.prepared.is_in_use() { &[UNLOCK_AND_LOOK] } else { &[UNLOCK, "deallocate all"] };
        RESETS.iter().chain(last).map(|text| self.own(Role::Reset, text, vec![])).collect()
    }
}
