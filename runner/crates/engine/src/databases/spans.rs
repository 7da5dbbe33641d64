//! The spans of an attempt's statements, and of its commit.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_sandbox::{AttemptTrace, OpenSpanGuard, SpanAttributeValue};
use hourhand_sql::{
    DatabaseGrant, DatabaseHostAndName, DatabaseRegistry, ResultSet, ServerConnectOptions,
    SqlCallError, SqlDialect, SqlExecutor, Statement, StatementLimits,
};
use hourhand_util::attempt_clock::AttemptClock;

/// The first words that name a span. No other text of a handler gets into a name.
const OPERATIONS: [&str; 8] = [
    "CALL", "COMMIT", "DELETE", "INSERT", "MERGE", "SELECT", "UPDATE", "WITH",
];

/// Passes statements on to another executor, each within a span.
pub(crate) struct TracedSqlExecutor {
    pub(crate) sql_executor: Arc<dyn SqlExecutor>,
    pub(crate) trace: Arc<AttemptTrace>,
    pub(crate) databases: Arc<DatabaseRegistry>,
}

#[async_trait]
impl SqlExecutor for TracedSqlExecutor {
    fn dialect(&self, grant: &DatabaseGrant) -> Option<SqlDialect> {
        self.sql_executor.dialect(grant)
    }

    fn use_clock(&self, clock: &AttemptClock) {
        self.sql_executor.use_clock(clock);
    }

    async fn run(
        &self,
        grant: &DatabaseGrant,
        statement: Statement<'_>,
        limits: StatementLimits,
    ) -> Result<ResultSet, SqlCallError> {
        if statement.is_only_described() {
            return self.sql_executor.run(grant, statement, limits).await;
        }

        let span = begin_span(&self.trace, &self.databases, grant, statement.text);
        let result = self.sql_executor.run(grant, statement, limits).await;

        // OpenTelemetry's conventions use the SQLSTATE only for PostgreSQL, which has no codes.
        let status = match &result {
            Err(SqlCallError::Failed(error)) if error.code == 0 => Some(error.sqlstate.clone()),
            Err(SqlCallError::Failed(error)) => Some(error.code.to_string()),
            _ => None,
        };
        let error = match &result {
            Ok(_) | Err(SqlCallError::Failed(_)) => status.clone(),
            Err(SqlCallError::Limit(_)) => Some("limit".to_owned()),
            Err(SqlCallError::Invalid(_) | SqlCallError::InvalidInFile { .. }) => {
                Some("invalid".to_owned())
            }
            Err(SqlCallError::AttemptEnded) => Some("aborted".to_owned()),
        };

        if let Some(span) = span {
            let status =
                status.map(|status| ("db.response.status_code", SpanAttributeValue::text(status)));
            span.record_response(status, error);
        }
        result
    }
}

/// Begins the span of a statement. `None` if it gets none, or if the database's URL cannot be read.
pub(crate) fn begin_span(
    trace: &Arc<AttemptTrace>,
    databases: &DatabaseRegistry,
    grant: &DatabaseGrant,
    text: &str,
) -> Option<OpenSpanGuard> {
    let database = databases.get(grant.settings.as_ref()?);
    let address = database.url().ok()?;
    let dialect = address.dialect();

    trace.begin_call_span(|| {
        let shape = Statement::new(text).redacted_text(dialect);
        let first_word = shape.split([' ', '(']).next().unwrap_or_default();
        let operation = OPERATIONS
            .into_iter()
            .find(|word| word.eq_ignore_ascii_case(first_word));
        let name = match operation {
            Some(operation) => format!("{operation} {}", grant.name),
            None => grant.name.to_string(),
        };

        let system = if dialect == SqlDialect::Postgres {
            "postgresql"
        } else {
            dialect.as_str()
        };
        let mut attributes = vec![
            ("db.system.name", SpanAttributeValue::text(system)),
            ("db.query.text", SpanAttributeValue::text(shape)),
            (
                "hourhand.database",
                SpanAttributeValue::text(grant.name.as_str()),
            ),
        ];
        if let Some(DatabaseHostAndName {
            host,
            port,
            database,
        }) = address.server().map(ServerConnectOptions::location)
        {
            attributes.push(("server.address", SpanAttributeValue::text(host)));
            if let Some(port) = port {
                attributes.push(("server.port", SpanAttributeValue::Number(port.into())));
            }
            if let Some(database) = database {
                attributes.push(("db.namespace", SpanAttributeValue::text(database)));
            }
        }
        (name, attributes)
    })
}
