//! Gives numbers and booleans the types of their literals. Without a type, the server would take them for text wherever
//! no column decides, and `greatest` of 10 and 9 would be 9.
//!
//! A parameter also works where its literal doesn't, such as a number that is compared with a text column. Such a
//! parameter gets no type, and the server infers one.

use std::collections::HashMap;
use std::hash::BuildHasher;

use postgres_protocol::Oid;

use super::Postgres;
use super::flight::{Failure, Role, Status, Step};
use super::values::{self, BOOL, INFERRED, INT4, INT8, NUMERIC};
use crate::driver::Query;
use crate::{Dialect, Error, Statement, Value};

/// The most parameters whose types are tried one by one. Each try is a round trip.
const TRIED_MAX: usize = 16;
const KNOWN_MAX: usize = 1_024;

/// The types that the server has accepted, by a hash of the statement and the types of its literals.
#[derive(Default)]
pub(super) struct AcceptedTypes(HashMap<u64, Vec<Oid>>);

impl AcceptedTypes {
    fn key(&self, text: &str, literal_types: &[Oid]) -> u64 {
        self.0.hasher().hash_one((text, literal_types))
    }

    /// The types to try first for this statement.
    pub(super) fn likeliest(&self, query: Query<'_>) -> Vec<Oid> {
        let literal_types = literal_types(query);
        let known = self.0.get(&self.key(query.text, &literal_types));

        known.cloned().unwrap_or(literal_types)
    }

    /// Returns whether the statement was known.
    pub(super) fn forget(&mut self, query: Query<'_>) -> bool {
        let key = self.key(query.text, &literal_types(query));
        self.0.remove(&key).is_some()
    }

    fn insert(&mut self, key: u64, types: Vec<Oid>) {
        if self.0.len() >= KNOWN_MAX {
            self.0.clear();
        }
        self.0.insert(key, types);
    }
}

fn literal_type(value: &Value) -> Oid {
    match value {
        Value::Boolean(_) => BOOL,
        Value::Integer(number) | Value::Milliseconds(number) if i32::try_from(*number).is_ok() => {
            INT4
        }
        Value::Integer(_) | Value::Milliseconds(_) => INT8,
        Value::Real(number) if number.is_finite() => NUMERIC,
        Value::Decimal(_) => NUMERIC,
        other => values::required_type(other),
    }
}

fn literal_types(query: Query<'_>) -> Vec<Oid> {
    let statement = Statement {
        parameters: query.parameters,
        ..Statement::of(query.text)
    };
    let required = values::required_types(query.parameters);
    let literal: Vec<Oid> = query.parameters.iter().map(literal_type).collect();
    if literal == required {
        return required;
    }

    // With a type, the server would accept a parameter that the statement doesn't use.
    let mut types = required;
    for placeholder in statement.all_placeholders(Dialect::Postgres) {
        if let Some(oid) = literal.get(placeholder.index) {
            types[placeholder.index] = *oid;
        }
    }
    types
}

/// Whether the server has failed to parse a statement, and other types of its parameters may help.
pub(super) fn may_be_of_types(failure: &Failure) -> bool {
    let sqlstate = failure.error.sqlstate.as_str();
    let is_of_types = [
        "42883", "42804", "42846", "42725", "42809", "42P08", "42P18", "0A000",
    ]
    .contains(&sqlstate)
        || sqlstate.starts_with("22");

    failure.has_parameters && !failure.is_parsed && is_of_types
}

impl Postgres {
    /// The types with which the server parses this statement. Leaves an open transaction as it is.
    pub(super) async fn parameter_types(&mut self, query: Query<'_>) -> Result<Vec<Oid>, Error> {
        let literal = literal_types(query);
        let mut types = values::required_types(query.parameters);
        if literal == types {
            return Ok(types);
        }

        let key = self.accepted_types.key(query.text, &literal);
        if let Some(known) = self.accepted_types.0.get(&key) {
            return Ok(known.clone());
        }
        if self.parses(query, &literal).await? {
            self.accepted_types.insert(key, literal.clone());
            return Ok(literal);
        }
        if !self.parses(query, &types).await? {
            // The statement fails with the error that its literals get.
            return Ok(literal);
        }

        let candidates: Vec<usize> = (0..types.len())
            .filter(|index| literal[*index] != types[*index])
            .collect();
        if (2..=TRIED_MAX).contains(&candidates.len()) {
            for index in candidates {
                types[index] = literal[index];
                if !self.parses(query, &types).await? {
                    types[index] = INFERRED;
                }
            }
        }

        self.accepted_types.insert(key, types.clone());
        Ok(types)
    }

    /// For a statement whose values are unknown: whether it parses if one of its parameters is a number, or all are.
    pub(super) async fn parses_with_numbers(&mut self, query: Query<'_>) -> Result<bool, Error> {
        let count = query.parameters.len();

        for index in 0..count.min(TRIED_MAX) {
            let mut types = vec![INFERRED; count];
            types[index] = INT4;
            if self.parses(query, &types).await? {
                return Ok(true);
            }
        }
        self.parses(query, &vec![INT4; count]).await
    }

    /// # Errors
    /// Those that don't depend on the types.
    pub(super) async fn parses(&mut self, query: Query<'_>, types: &[Oid]) -> Result<bool, Error> {
        let own = |text| Step::unnamed(Role::Own, text, &[]);
        let release = || own("release savepoint hourhand_types");
        let described =
            Step::unnamed(Role::Described, query.text, query.parameters).typed(types.to_vec());

        let is_in_transaction = self.session.status == Status::Open;
        let steps = if is_in_transaction {
            vec![own("savepoint hourhand_types"), described, release()]
        } else {
            vec![described]
        };

        match self.session.fly(&steps, None).await?.failure {
            None => return Ok(true),
            Some(failure) if may_be_of_types(&failure) => {}
            Some(failure) => return Err(self.classify(failure)),
        }

        if is_in_transaction {
            let undo = [own("rollback to savepoint hourhand_types"), release()];
            let reply = self.session.fly(&undo, None).await?;
            self.accept(reply)?;
        }
        Ok(false)
    }
}
