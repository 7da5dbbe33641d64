//! Gives numbers and booleans the types of their literals. Without a type, the server would take them for text wherever
//! no column decides, and `greatest` of 10 and 9 would be 9.
//!
//! A parameter also works where its literal doesn't, such as a number that is compared with a text column. Such a
//! parameter gets no type, and the server infers one.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, Hash, Hasher};

use postgres_protocol::Oid;

use super::PostgresConnection;
use super::pipeline::{PipelineFailure, SqlPipelineStep, SqlPipelineStepRole, TransactionStatus};
use super::values::{self, BOOL, INFERRED, INT4, INT8, NUMERIC};
use crate::driver::DriverQuery;
use crate::statement::TokenizedStatement;
use crate::{SqlDialect, SqlDriverError, SqlValue, Statement};

/// The most parameters or lists whose types are tried one by one. Each try is a round trip, once for each connection.
const GROUPS_MAX: usize = 64;
const CACHED_STATEMENTS_MAX: usize = 1_024;
/// The SQLSTATEs of an unknown or ambiguous function, a mismatch or failed cast, a wrong kind of
/// object, an ambiguous or indeterminate parameter, and an unsupported feature.
const TYPE_ERRORS: [&str; 8] = [
    "42883", "42725", "42804", "42846", "42809", "42P08", "42P18", "0A000",
];
const DATA_EXCEPTION_CLASS: &str = "22";

/// The types for each statement, by a hash of its text and the types of its values.
#[derive(Default)]
pub(super) struct ParameterTypeCache(HashMap<u64, Vec<Oid>>);

impl ParameterTypeCache {
    fn key(&self, query: DriverQuery<'_>) -> u64 {
        let mut hasher = self.0.hasher().build_hasher();

        query.text.hash(&mut hasher);
        for value in query.parameters {
            literal_type(value).hash(&mut hasher);
        }
        hasher.finish()
    }

    /// The known types, or else those of the literals. If the server rejects them, call [`Self::forget`].
    pub(super) fn get_or_guess(&mut self, query: DriverQuery<'_>) -> Vec<Oid> {
        let key = self.key(query);
        if let Some(known) = self.0.get(&key) {
            return known.clone();
        }

        let literal = literal_types(query);
        self.insert(key, literal.clone());
        literal
    }

    /// Returns whether the statement was known.
    pub(super) fn forget(&mut self, query: DriverQuery<'_>) -> bool {
        let key = self.key(query);
        self.0.remove(&key).is_some()
    }

    fn insert(&mut self, key: u64, types: Vec<Oid>) {
        if self.0.len() >= CACHED_STATEMENTS_MAX {
            self.0.clear();
        }
        self.0.insert(key, types);
    }
}

fn literal_type(value: &SqlValue) -> Oid {
    match value {
        SqlValue::Boolean(_) => BOOL,
        SqlValue::Integer(number) | SqlValue::Milliseconds(number)
            if i32::try_from(*number).is_ok() =>
        {
            INT4
        }
        SqlValue::Integer(_) | SqlValue::Milliseconds(_) => INT8,
        SqlValue::Real(number) if number.is_finite() => NUMERIC,
        SqlValue::Decimal(_) => NUMERIC,
        other => values::required_type(other),
    }
}

fn literal_types(query: DriverQuery<'_>) -> Vec<Oid> {
    let statement = Statement {
        parameters: query.parameters,
        ..Statement::new(query.text)
    };
    let required = values::required_types(query.parameters);
    let literal: Vec<Oid> = query.parameters.iter().map(literal_type).collect();
    if literal == required {
        return required;
    }

    // With a type, the server would accept a parameter that the statement doesn't use.
    let mut types = required;
    for placeholder in statement.placeholders(SqlDialect::Postgres) {
        if let Some(oid) = literal.get(placeholder.index) {
            types[placeholder.index] = *oid;
        }
    }
    types
}

/// The indexes of the parameters that have the type of a literal. The elements of one `IN` are one group.
fn typed_groups(query: DriverQuery<'_>, literal: &[Oid]) -> Vec<Vec<usize>> {
    let tokenized = TokenizedStatement::new(SqlDialect::Postgres, query.text);
    let mut groups: BTreeMap<usize, Vec<usize>> = BTreeMap::new();

    for placeholder in Statement::new(query.text).placeholders(SqlDialect::Postgres) {
        if !matches!(
            literal.get(placeholder.index),
            Some(&(BOOL | INT4 | INT8 | NUMERIC))
        ) {
            continue;
        }

        let surroundings = tokenized.surroundings(&placeholder.range);
        let list = surroundings
            .enclosing_call()
            .filter(|word| word.is_any_of("in"));
        let group_start = list.map_or(placeholder.range.start, |word| word.offset);
        groups
            .entry(group_start)
            .or_default()
            .push(placeholder.index);
    }
    groups.into_values().collect()
}

/// `types`, but with those of `other` at these indexes.
fn with_types_of(types: &[Oid], indexes: &[usize], other: &[Oid]) -> Vec<Oid> {
    let mut mixed = types.to_vec();
    for &index in indexes {
        mixed[index] = other[index];
    }
    mixed
}

/// Whether the server has failed to parse a statement, and other types of its parameters may help.
pub(super) fn is_type_error(failure: &PipelineFailure) -> bool {
    let sqlstate = failure.error.sqlstate.as_str();
    let concerns_types =
        TYPE_ERRORS.contains(&sqlstate) || sqlstate.starts_with(DATA_EXCEPTION_CLASS);

    failure.has_parameters && !failure.is_parsed && concerns_types
}

impl PostgresConnection {
    /// The types with which the server parses this statement. Leaves an open transaction as it is.
    pub(super) async fn parameter_types(
        &mut self,
        query: DriverQuery<'_>,
    ) -> Result<Vec<Oid>, SqlDriverError> {
        let key = self.parameter_type_cache.key(query);
        if let Some(known) = self.parameter_type_cache.0.get(&key) {
            return Ok(known.clone());
        }

        let literal = literal_types(query);
        if literal == values::required_types(query.parameters) {
            return Ok(literal);
        }
        if self.parses_with_types(query, &literal).await? {
            self.parameter_type_cache.insert(key, literal.clone());
            return Ok(literal);
        }

        match self.mixed_types(query, &literal).await? {
            Some(mixed) => {
                self.parameter_type_cache.insert(key, mixed.clone());
                Ok(mixed)
            }
            // The statement fails with the error that its literals get.
            None => Ok(literal),
        }
    }

    /// For a statement that the server rejects with the `literal` types: keeps as many of them as it accepts.
    async fn mixed_types(
        &mut self,
        query: DriverQuery<'_>,
        literal: &[Oid],
    ) -> Result<Option<Vec<Oid>>, SqlDriverError> {
        let inferred = values::required_types(query.parameters);
        let mut groups = typed_groups(query, literal);
        groups.truncate(GROUPS_MAX);

        if self.parses_with_types(query, &inferred).await? {
            let mut accepted = inferred;
            for group in &groups {
                let tried = with_types_of(&accepted, group, literal);
                if self.parses_with_types(query, &tried).await? {
                    accepted = tried;
                }
            }
            return Ok(Some(accepted));
        }

        // One parameter needs its type, and another one must have none.
        for group in &groups {
            let tried = with_types_of(literal, group, &inferred);
            if self.parses_with_types(query, &tried).await? {
                return Ok(Some(tried));
            }
        }
        Ok(None)
    }

    /// For a statement whose values are unknown: whether it parses if one of its parameters is a number, or all are.
    pub(super) async fn parses_with_numbers(
        &mut self,
        query: DriverQuery<'_>,
    ) -> Result<bool, SqlDriverError> {
        let count = query.parameters.len();

        for index in 0..count.min(GROUPS_MAX) {
            let mut types = vec![INFERRED; count];
            types[index] = INT4;
            if self.parses_with_types(query, &types).await? {
                return Ok(true);
            }
        }
        self.parses_with_types(query, &vec![INT4; count]).await
    }

    /// Whether the server parses the statement with these types.
    ///
    /// # Errors
    /// Those that don't depend on the types.
    async fn parses_with_types(
        &mut self,
        query: DriverQuery<'_>,
        types: &[Oid],
    ) -> Result<bool, SqlDriverError> {
        let internal = |text| SqlPipelineStep::unnamed(SqlPipelineStepRole::Internal, text, &[]);
        let release = || internal("release savepoint hourhand_types");
        let described = SqlPipelineStep::unnamed(
            SqlPipelineStepRole::DescribeOnly,
            query.text,
            query.parameters,
        )
        .with_types(types.to_vec());

        let is_in_transaction = self.session.status == TransactionStatus::Open;
        let steps = if is_in_transaction {
            vec![internal("savepoint hourhand_types"), described, release()]
        } else {
            vec![described]
        };

        match self.session.run_pipeline(&steps, None).await?.failure {
            None => return Ok(true),
            Some(failure) if is_type_error(&failure) => {}
            Some(failure) => return Err(self.classify(failure)),
        }

        if is_in_transaction {
            let undo = [internal("rollback to savepoint hourhand_types"), release()];
            let reply = self.session.run_pipeline(&undo, None).await?;
            self.check_reply(reply)?;
        }
        Ok(false)
    }
}
