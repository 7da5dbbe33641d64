//! Looks up types in the server's catalog, once for each connection. So enums and extensions need no list.

use std::collections::HashMap;

use postgres_protocol::Oid;

use super::pipeline::{
    PipelineReply, PostgresPipelineClient, SqlPipelineStep, SqlPipelineStepRole,
};
use super::values::{self, PostgresType};
use crate::{
    ANSWER_BYTES_MAX, OversizeResultPolicy, ResultSet, SqlDriverError, SqlValue, StatementLimits,
};

/// The cache is cleared above this size, because each temporary table has a new type.
const CACHED_TYPES_MAX: usize = 4_096;

/// For each type: its number, its name, its base, and the base of its element if it is an array with commas.
fn catalog_query() -> String {
    // A domain may be over a domain.
    let base = |oid: &str| {
        format!(
            "(with recursive up (oid, next) as (select 0::oid, {oid} union all \
             select p.oid, p.typbasetype from up join pg_catalog.pg_type p on p.oid = up.next) \
             select oid from up where next = 0)"
        )
    };
    format!(
        "select t.oid::int8, coalesce(e.typname || '[]', t.typname::text), b.oid::int8, \
         case when b.typoutput = 'pg_catalog.array_out'::regproc and b.typdelim = ',' then {}::int8 end \
         from pg_catalog.pg_type t join pg_catalog.pg_type b on b.oid = {} \
         left join pg_catalog.pg_type e on e.oid = t.typelem and e.typarray = t.oid where t.oid = any($1)",
        base("b.typelem"),
        base("t.oid")
    )
}

#[derive(Default)]
pub(super) struct TypeCatalogCache(HashMap<Oid, PostgresType>);

impl TypeCatalogCache {
    /// Looks up the types that are not cached. A type that was dropped stays unknown.
    async fn load_missing(
        &mut self,
        session: &mut PostgresPipelineClient,
        oids: &[Oid],
        limits: StatementLimits,
    ) -> Result<(), SqlDriverError> {
        if self.0.len() > CACHED_TYPES_MAX {
            self.0.clear();
        }
        let missing: Vec<_> = oids
            .iter()
            .filter(|oid| !self.0.contains_key(oid))
            .map(|oid| Some(oid.to_string()))
            .collect();
        if missing.is_empty() {
            return Ok(());
        }

        let text = catalog_query();
        let step = SqlPipelineStep::unnamed(
            SqlPipelineStepRole::Statement,
            &text,
            vec![SqlValue::Texts(missing)],
        );
        let limits = StatementLimits {
            bytes_max: ANSWER_BYTES_MAX,
            oversize: OversizeResultPolicy::Fail,
            ..limits
        };
        let reply = session.run_pipeline(&[step], Some(limits)).await?;
        if let Some(failure) = reply.failure {
            return Err(SqlDriverError::Failed(failure.error));
        }

        let to_oid = |value: &SqlValue| match value {
            SqlValue::Integer(number) => Oid::try_from(*number).ok(),
            _ => None,
        };
        for row in reply.rows.values.chunks(4) {
            if let [oid, SqlValue::Text(name), base, element] = row
                && let Some(oid) = to_oid(oid)
                && let Some(base) = to_oid(base)
            {
                let entry = PostgresType {
                    name: name.clone(),
                    base,
                    element: to_oid(element),
                };
                self.0.insert(oid, entry);
            }
        }
        Ok(())
    }

    /// The parameters, with each list in the form that its placeholder needs.
    pub(super) async fn adapt_lists(
        &mut self,
        session: &mut PostgresPipelineClient,
        parameters: &[SqlValue],
        oids: &[Oid],
        limits: StatementLimits,
    ) -> Result<Vec<SqlValue>, SqlDriverError> {
        let list_oids: Vec<_> = parameters
            .iter()
            .zip(oids)
            .filter(|(value, _)| values::is_list(value))
            .map(|(_, oid)| *oid)
            .collect();
        self.load_missing(session, &list_oids, limits).await?;

        let mut adapted = Vec::with_capacity(parameters.len());
        for (index, value) in parameters.iter().enumerate() {
            let wanted = oids.get(index).and_then(|oid| self.0.get(oid));
            match wanted.and_then(|wanted| values::adapt_list(value, wanted)) {
                Some(converted) => adapted.push(converted?),
                None => adapted.push(value.clone()),
            }
        }
        Ok(adapted)
    }

    /// Names the types of the columns, and converts arrays.
    pub(super) async fn resolve_column_types(
        &mut self,
        session: &mut PostgresPipelineClient,
        reply: PipelineReply,
        limits: StatementLimits,
    ) -> Result<ResultSet, SqlDriverError> {
        let PipelineReply {
            mut rows,
            mut bytes,
            column_types,
            ..
        } = reply;
        self.load_missing(session, &column_types, limits).await?;

        for (column, oid) in column_types.iter().enumerate() {
            let Some(known) = self.0.get(oid) else {
                continue;
            };
            let (_, type_name) = &mut rows.columns[column];
            type_name.clone_from(&known.name);
            let Some(element) = known.element else {
                continue;
            };

            for value in rows
                .values
                .iter_mut()
                .skip(column)
                .step_by(column_types.len())
            {
                let SqlValue::Text(text) = &*value else {
                    continue;
                };
                let other_bytes = bytes - text.len();
                let check_size = |array_bytes| limits.check_size(0, other_bytes + array_bytes);

                match values::parse_array(text, element, check_size) {
                    Ok(Some(array)) => {
                        bytes = bytes - value.memory_bytes() + array.memory_bytes();
                        *value = array;
                    }
                    Ok(None) => {}
                    Err(_) if limits.oversize == OversizeResultPolicy::DropRows => {
                        rows.drop_values();
                        return Ok(rows);
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(rows)
    }
}
