//! Looks up types in the server's catalog, once for each connection. So enums and extensions need no list.

use std::collections::HashMap;

use postgres_protocol::Oid;

use super::flight::{Reply, Role, Session, Step};
use super::values::{self, Type};
use crate::{ANSWER_BYTES_MAX, Bounds, Error, Excess, Rows, Value};

/// Types come and go with temporary tables.
const KNOWN_MAX: usize = 4_096;

/// For each type: its number, its name, its base, and the base of its element if it is an array with commas.
fn look_up() -> String {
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
pub(super) struct Types(HashMap<Oid, Type>);

impl Types {
    /// Looks up those that are new. A type that is gone stays unknown.
    async fn learn(
        &mut self,
        session: &mut Session,
        oids: &[Oid],
        bounds: Bounds,
    ) -> Result<(), Error> {
        if self.0.len() > KNOWN_MAX {
            self.0.clear();
        }
        let new: Vec<_> = oids
            .iter()
            .filter(|oid| !self.0.contains_key(oid))
            .map(|oid| Some(oid.to_string()))
            .collect();
        if new.is_empty() {
            return Ok(());
        }
        let text = look_up();
        let step = Step::unnamed(Role::Statement, &text, vec![Value::Texts(new)]);
        let reply = session
            .fly(
                &[step],
                Some(Bounds {
                    bytes_max: ANSWER_BYTES_MAX,
                    excess: Excess::Refused,
                    ..bounds
                }),
            )
            .await?;
        if let Some(failure) = reply.failure {
            return Err(Error::Failed(failure.error));
        }
        let oid = |value: &Value| {
            if let Value::Integer(number) = value {
                Oid::try_from(*number).ok()
            } else {
                None
            }
        };
        for row in reply.rows.values.chunks(4) {
            if let [own, Value::Text(name), base, element] = row
                && let (Some(own), Some(base)) = (oid(own), oid(base))
            {
                self.0.insert(
                    own,
                    Type {
                        name: name.clone(),
                        base,
                        element: oid(element),
                    },
                );
            }
        }
        Ok(())
    }

    /// The parameters, with each list in the form that its placeholder needs.
    pub(super) async fn adapt(
        &mut self,
        session: &mut Session,
        (parameters, oids): (&[Value], &[Oid]),
        bounds: Bounds,
    ) -> Result<Vec<Value>, Error> {
        let lists = parameters
            .iter()
            .zip(oids)
            .filter(|(value, _)| values::is_list(value));
        self.learn(
            session,
            &lists.map(|(_, oid)| *oid).collect::<Vec<_>>(),
            bounds,
        )
        .await?;
        let adapted = |index, value| values::adapt(value, self.0.get(oids.get(index)?)?);
        parameters
            .iter()
            .enumerate()
            .map(|(index, it)| adapted(index, it).unwrap_or_else(|| Ok(it.clone())))
            .collect()
    }

    /// Names the types of the columns, and converts arrays.
    pub(super) async fn complete(
        &mut self,
        session: &mut Session,
        reply: Reply,
        bounds: Bounds,
    ) -> Result<Rows, Error> {
        let Reply {
            mut rows,
            mut bytes,
            column_types,
            ..
        } = reply;
        self.learn(session, &column_types, bounds).await?;
        for (column, oid) in column_types.iter().enumerate() {
            let Some(known) = self.0.get(oid) else {
                continue;
            };
            rows.columns[column].1.clone_from(&known.name);
            let Some(element) = known.element else {
                continue;
            };
            for value in rows
                .values
                .iter_mut()
                .skip(column)
                .step_by(column_types.len())
            {
                let Value::Text(text) = &*value else { continue };
                let others = bytes - text.len();
                let array =
                    match values::elements(text, element, |more| bounds.check(0, others + more)) {
                        Err(_) if bounds.excess == Excess::Dropped => {
                            return Ok(Rows {
                                values: Vec::new(),
                                is_dropped: true,
                                ..rows
                            });
                        }
                        array => array?,
                    };
                if let Some(array) = array {
                    bytes = bytes - value.bytes() + array.bytes();
                    *value = array;
                }
            }
        }
        Ok(rows)
    }
}
