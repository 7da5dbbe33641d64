//! The spans of an attempt's statements, and of its commit.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_sandbox::{Attribute, OpenSpan, Trace};
use hourhand_sql::{Bounds, CallError, Databases, Dialect, Grant, Peer, Rows, Server, Statement};

/// The first words that name a span. No other text of a handler gets into a name.
const OPERATIONS: [&str; 8] = [
    "CALL", "COMMIT", "DELETE", "INSERT", "MERGE", "SELECT", "UPDATE", "WITH",
];

/// Passes statements on to `peer`, each within a span.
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
        let result = self.peer.run(grant, statement, bounds).await;

        // OpenTelemetry's conventions use the SQLSTATE only for PostgreSQL, which has no codes.
        let status = match &result {
            Err(CallError::Failed(error)) if error.code == 0 => Some(error.sqlstate.clone()),
            Err(CallError::Failed(error)) => Some(error.code.to_string()),
            _ => None,
        };
        let error = match &result {
            Ok(_) | Err(CallError::Failed(_)) => status.clone(),
            Err(CallError::Limit(_)) => Some("limit".to_owned()),
            Err(CallError::Invalid(_)) => Some("invalid".to_owned()),
            Err(CallError::Ends) => Some("aborted".to_owned()),
        };

        if let Some(span) = span {
            let status = status.map(|status| ("db.response.status_code", Attribute::text(status)));
            span.answered(status, error);
        }
        result
    }
}

/// Begins the span of a statement. `None` if it gets none, or if the database's URL cannot be read.
pub(super) fn begin(
    trace: &Arc<Trace>,
    databases: &Databases,
    grant: &Grant,
    text: &str,
) -> Option<OpenSpan> {
    let database = databases.get(grant.settings.as_ref()?);
    let address = database.known_address().ok()?;
    let dialect = address.dialect();

    trace.call(|| {
        let shape = Statement::of(text).shape(dialect);
        let first_word = shape.split([' ', '(']).next().unwrap_or_default();
        let operation = OPERATIONS
            .into_iter()
            .find(|word| word.eq_ignore_ascii_case(first_word));
        let name = match operation {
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
            if let Some(port) = port {
                attributes.push(("server.port", Attribute::Number(port.into())));
            }
            if let Some(database) = database {
                attributes.push(("db.namespace", Attribute::text(database)));
            }
        }
        (name, attributes)
    })
}
