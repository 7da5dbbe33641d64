//! A SeaORM connection that sends its statements to PostgreSQL through the runner.
//!
//! It differs from a pool in four ways:
//! - SeaORM's proxy reads a value of another type than its field's as `NULL`. So pass each entity to [`check_types`], and
//!   give integers the size of their columns.
//! - The job is one transaction. SeaORM's transactions join it, and a rollback fails the whole attempt.
//! - `DbErr::sql_err` is always `None`. For duplicates, use `on_conflict_do_nothing`.
//! - `into_json` has each column a second time, under its position.

use std::error::Error;
use std::sync::Arc;

use hourhand_sdk::sql::{self, Column, Rows, Sql};
use sea_orm::sea_query::{ArrayType, OptionEnum};
use sea_orm::{
    Database, DatabaseConnection, DbBackend, DbErr, EntityTrait, Iterable, ModelTrait,
    ProxyDatabaseTrait, ProxyExecResult, ProxyRow, Statement, Value,
};

pub(crate) async fn connect(sql: Sql) -> Result<DatabaseConnection, DbErr> {
    Database::connect_proxy(DbBackend::Postgres, Arc::new(Box::new(RunnerProxy(sql)))).await
}

/// Refuses an entity with a field of a type that [`from_column`] never returns. If it is optional, it would always be `None`.
pub(crate) fn check_types<E: EntityTrait>() -> Result<(), DbErr> {
    use ArrayType::*;

    for column in E::Column::iter() {
        match E::Model::get_value_type(column) {
            Bool | SmallInt | Int | BigInt | Double | Decimal | String | Enum(_) | Bytes | Uuid
            | Json => {}
            ChronoDate | ChronoDateTime | ChronoDateTimeWithTimeZone => {}
            other => {
                return Err(DbErr::Type(format!(
                    "{column:?}: expected a type of from_column, such as DateTimeWithTimeZone or i64, got {other:?}"
                )));
            }
        }
    }
    Ok(())
}

#[derive(Debug)]
struct RunnerProxy(Sql);

impl RunnerProxy {
    fn run(&self, statement: Statement) -> Result<Rows, DbErr> {
        let values = statement.values.into_iter().flatten();
        let parameters: Vec<sql::Value> = values.map(to_parameter).collect::<Result<_, _>>()?;

        let rows = self.0.run(&statement.sql, parameters);
        rows.map_err(|error| DbErr::Custom(error.to_string()))
    }
}

#[async_trait::async_trait]
impl ProxyDatabaseTrait for RunnerProxy {
    async fn query(&self, statement: Statement) -> Result<Vec<ProxyRow>, DbErr> {
        let Rows {
            columns, values, ..
        } = self.run(statement)?;
        let rows = values.chunks(columns.len().max(1));
        rows.map(|cells| to_row(&columns, cells)).collect()
    }

    async fn execute(&self, statement: Statement) -> Result<ProxyExecResult, DbErr> {
        Ok(ProxyExecResult::new(0, self.run(statement)?.changed))
    }

    async fn begin(&self) {
        let probe = self.0.execute("savepoint sea_orm", ());
        probe.expect("a transaction needs the grant `write`, and no failed statement before it");
    }

    async fn rollback(&self) {
        self.start_rollback();
    }

    /// A rollback to the savepoint would also undo the writes of concurrent futures. After this failed statement, the runner
    /// commits nothing.
    fn start_rollback(&self) {
        _ = self.0.execute(
            "select 'a SeaORM transaction was rolled back, or dropped without commit'::integer",
            (),
        );
    }
}

fn to_row(columns: &[Column], cells: &[sql::Value]) -> Result<ProxyRow, DbErr> {
    let mut row = ProxyRow::default();
    for (index, (column, cell)) in columns.iter().zip(cells).enumerate() {
        let value = from_column(&column.type_name, cell.clone())
            .map_err(|error| DbErr::Type(format!("column {}: {error}", column.name)))?;

        // `into_tuple` takes the values in the order of their keys, and these keys sort first.
        row.values.insert(format!(" {index:04}"), value.clone());
        row.values.insert(column.name.clone(), value);
    }
    Ok(row)
}

fn from_column(type_name: &str, cell: sql::Value) -> Result<Value, Box<dyn Error>> {
    use sql::Value::{Boolean, Bytes, Integer, Json, Null, Real, Text};

    Ok(match (type_name, cell) {
        (_, Null) => Value::String(None),
        ("bool", Boolean(value)) => value.into(),
        ("int2", Integer(number)) => i16::try_from(number)?.into(),
        ("int4", Integer(number)) => i32::try_from(number)?.into(),
        ("int8", Integer(number)) => number.into(),
        ("float8", Real(number)) => number.into(),
        ("text" | "varchar" | "bpchar", Text(text)) => text.into(),
        ("bytea", Bytes(bytes)) => bytes.into(),
        ("numeric", Text(text)) => Value::Decimal(Some(text.parse()?)),
        ("uuid", Text(text)) => Value::Uuid(Some(text.parse()?)),
        ("json" | "jsonb", Json(text)) => Value::Json(Some(Box::new(text.parse()?))),
        ("date", Text(text)) => Value::ChronoDate(Some(text.parse()?)),
        ("timestamp", Text(text)) => Value::ChronoDateTime(Some(text.replace(' ', "T").parse()?)),
        ("timestamptz", Text(text)) => Value::ChronoDateTimeWithTimeZone(Some(text.parse()?)),
        _ => return Err(format!("add the type {type_name} to from_column").into()),
    })
}

fn to_parameter(value: Value) -> Result<sql::Value, DbErr> {
    use sql::Value::{Boolean, Bytes, Integer, Json, Null, Real, Text};

    Ok(match value {
        _ if value == value.as_null() => Null,
        Value::Bool(Some(value)) => Boolean(value),
        Value::SmallInt(Some(number)) => Integer(number.into()),
        Value::Int(Some(number)) => Integer(number.into()),
        Value::BigInt(Some(number)) => Integer(number),
        Value::BigUnsigned(Some(number)) => Text(number.to_string()),
        Value::Double(Some(number)) => Real(number),
        Value::String(Some(text)) => Text(text),
        Value::Bytes(Some(bytes)) => Bytes(bytes),
        Value::Enum(OptionEnum::Some(variant)) => Text(variant.value.into_owned()),
        Value::Decimal(Some(number)) => Text(number.to_string()),
        Value::Uuid(Some(id)) => Text(id.to_string()),
        Value::Json(Some(json)) => Json(json.to_string()),
        Value::ChronoDate(Some(date)) => Text(date.to_string()),
        Value::ChronoDateTime(Some(time)) => Text(time.to_string()),
        Value::ChronoDateTimeUtc(Some(time)) => Text(time.to_rfc3339()),
        Value::ChronoDateTimeWithTimeZone(Some(time)) => Text(time.to_rfc3339()),
        _ => {
            return Err(DbErr::Type(format!(
                "add {:?} to to_parameter",
                value.as_null()
            )));
        }
    })
}
