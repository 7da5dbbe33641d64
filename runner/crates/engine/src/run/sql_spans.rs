//! The spans of an attempt's statements, and of its commit.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_sandbox::{Attribute, OpenSpan, Trace};
use hourhand_sql::{Bounds, CallError, Databases, Dialect, Grant, Peer, Rows, Server, Statement};

/// The first words that name a span. No other text of a handler gets into a name.
const OPERATIONS: [&str; 8] = [
    "CALL", "COMMIT", "DELETE", "INSERT", "MERGE", "SELECT", "UPDATE", "WITH",
];

/// Answers statements like its peer, each within a span.
pub(super) struct Traced {
    pub(super) peer: Arc<dyn Peer>,
    pub(super) trace: Arc<Trace>,
    pub(super) databases: Arc<Databases>,
}

#[async_trait]
impl Peer for Traced {
    fn dialect(&self, grant: &Grant) -> Option<Dialect> {
        self.peer.dialect(grant)
    }

    async fn run(
        &self,
        grant: &Grant,
        statement: Statement<'_>,
        bounds: Bounds,
    ) -> Result<Rows, CallError> {
        let span = begin(&self.trace, &self.databases, grant, statement.text);
        let answer = self.peer.run(grant, statement, bounds).await;
        // As OpenTelemetry's conventions have it: the SQLSTATE only for PostgreSQL.
        let status = match &answer {
            Err(CallError::Failed(error)) if error.code == 0 => Some(error.sqlstate.clone()),
            Err(CallError::Failed(error)) => Some(error.code.to_string()),
            _ => None,
        };
        let error = match &answer {
            Ok(_) | Err(CallError::Failed(_)) => status.clone(),
            Err(CallError::Limit(_)) => Some("limit".to_owned()),
            Err(CallError::Invalid(_)) => Some("invalid".to_owned()),
            Err(CallError::Ends) => Some("aborted".to_owned()),
        };
        if let Some(span) = span {
            let status = status.map(|status| ("db.response.status_code", Attribute::text(status)));
            span.answered(status, error);
        }
        answer
    }
}

/// Begins the span of a statement. `None` if it gets none, or if the database's URL cannot be read.
pub(super) fn begin(
    trace: &Arc<Trace>,
    databases: &Databases,
    grant: &Grant,
    text: &str,
) -> Option<OpenSpan> {
    let address = databases
        .get(grant.settings.as_ref()?)
        .known_address()
        .ok()?;
    let dialect = address.dialect();
    trace.call(|| {
        let shape = Statement::of(text).shape(dialect);
        let first = shape.split([' ', '(']).next().unwrap_or_default();
        let name = match OPERATIONS
            .into_iter()
            .find(|word| word.eq_ignore_ascii_case(first))
        {
            Some(operation) => format!("{operation} {}", grant.name),
            None => grant.name.to_string(),
        };
        let system = if dialect == Dialect::Postgres {
            "postgresql"
        } else {
            dialect.as_str()
        };
        let mut attributes = vec![
            ("db.system.name", Attribute::text(system)),
            ("db.query.text", Attribute::text(shape)),
            ("hourhand.database", Attribute::text(grant.name.as_str())),
        ];
        if let Some((host, port, database)) = address.server().map(Server::place) {
            attributes.push(("server.address", Attribute::text(host)));
            attributes.extend(port.map(|port| ("server.port", Attribute::Number(port.into()))));
            attributes.extend(database.map(|database| ("db.namespace", Attribute::text(database))));
        }
        (name, attributes)
    })
}
