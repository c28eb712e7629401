//! One call of a stored procedure, with bound parameters in binary.
//!
//! Bound parameters need the extended query protocol, in which a statement takes several messages.
//! The server holds an ordinary statement's locks until the last message, which a frozen client
//! never sends. Procedures avoid this problem: `CALL` locks nothing before `Execute`, and each
//! procedure commits before it returns.
//!
//! On a direct connection, each call is prepared once. Behind a connection pooler, calls use
//! unnamed statements, so that any session can run them. Either way, the session caches the query
//! plans inside the procedure.
//!
//! The procedures expect the isolation level `read committed`. A direct connection selects it, but
//! a pooler's session, or the one in which a Citus worker runs a forwarded call, has the default of
//! its server. A stricter level rolls a procedure back where this one would continue with a newer
//! row, so the call is then retried with a newer snapshot.
//!
//! A Citus coordinator forwards a call to its worker only if all arguments are constants. So a
//! forwarded call has literals in place of parameters.

use std::fmt::Write;

use ordu::store::StoreError;
use postgres_protocol::escape::escape_literal;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSql, ToSql, Type};
use tokio_postgres::{Client, Error, Row};

use crate::pool::Pool;
use crate::schema::Schema;
use crate::session::Session;

/// Settings for calls that the coordinator forwards. Its backend must stop waiting for a frozen
/// worker when the client disconnects, and must relay the warning that a wait for a synchronous
/// standby was cancelled.
const FORWARDING_SETTINGS: &str =
    "SET client_connection_check_interval = 1000; SET client_min_messages = warning";

/// A Rust type that stands for one type of parameter in PostgreSQL.
pub(crate) trait Parameter: Argument {
    const TYPE: Type;
    const ARRAY: Type;
}

impl Parameter for bool {
    const TYPE: Type = Type::BOOL;
    const ARRAY: Type = Type::BOOL_ARRAY;
}

impl Parameter for i16 {
    const TYPE: Type = Type::INT2;
    const ARRAY: Type = Type::INT2_ARRAY;
}

impl Parameter for i32 {
    const TYPE: Type = Type::INT4;
    const ARRAY: Type = Type::INT4_ARRAY;
}

impl Parameter for i64 {
    const TYPE: Type = Type::INT8;
    const ARRAY: Type = Type::INT8_ARRAY;
}

impl Parameter for &str {
    const TYPE: Type = Type::TEXT;
    const ARRAY: Type = Type::TEXT_ARRAY;
}

impl Parameter for &[u8] {
    const TYPE: Type = Type::BYTEA;
    const ARRAY: Type = Type::BYTEA_ARRAY;
}

impl<T: Parameter> Parameter for Option<T> {
    const TYPE: Type = T::TYPE;
    const ARRAY: Type = T::ARRAY;
}

/// A value that can be bound, or written as a constant.
pub(crate) trait Argument: ToSql + Send + Sync {
    /// Returns the text form that PostgreSQL parses; `None` for null.
    fn to_text(&self) -> Option<String>;
}

macro_rules! displayed_arguments {
    ($($type:ty),*) => {$(
        impl Argument for $type {
            fn to_text(&self) -> Option<String> {
                Some(self.to_string())
            }
        }
    )*};
}

displayed_arguments!(bool, i16, i32, i64, &str);

impl Argument for &[u8] {
    fn to_text(&self) -> Option<String> {
        let digits = self.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        let digits = digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]));
        Some(r"\x".chars().chain(digits).collect())
    }
}

impl<T: Argument> Argument for Option<T> {
    fn to_text(&self) -> Option<String> {
        self.as_ref()?.to_text()
    }
}

impl<T: Argument> Argument for Vec<T> {
    fn to_text(&self) -> Option<String> {
        let element = |item: &T| match item.to_text() {
            Some(text) => format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\"")),
            None => "NULL".into(),
        };
        Some(format!("{{{}}}", Vec::from_iter(self.iter().map(element)).join(",")))
    }
}

/// A builder for a procedure call, with the arguments added so far.
pub(crate) struct ProcedureCall<'a> {
    pool: &'a Pool,
    schema: &'a Schema,
    procedure: &'static str,
    arguments: Vec<(Box<dyn Argument + 'a>, Type)>,
    is_urgent: bool,
    is_forwarded: bool,
}

impl<'a> ProcedureCall<'a> {
    pub(crate) fn new(pool: &'a Pool, schema: &'a Schema, procedure: &'static str) -> Self {
        Self {
            pool,
            schema,
            procedure,
            arguments: Vec::new(),
            is_urgent: false,
            is_forwarded: false,
        }
    }

    /// Bypasses the pool's size limit, so that hanging operations cannot block this call.
    pub(crate) fn urgent(self) -> Self {
        Self { is_urgent: true, ..self }
    }

    pub(crate) fn forwarded(self, is_forwarded: bool) -> Self {
        Self { is_forwarded, ..self }
    }

    pub(crate) fn value<T: Parameter + 'a>(mut self, value: T) -> Self {
        self.arguments.push((Box::new(value), T::TYPE));
        self
    }

    /// Adds an array with one element for each of `items`.
    pub(crate) fn array<I, T: Parameter + 'a>(
        mut self,
        items: &'a [I],
        element: impl Fn(&'a I) -> T,
    ) -> Self {
        self.arguments.push((Box::new(Vec::from_iter(items.iter().map(element))), T::ARRAY));
        self
    }

    /// Makes one round trip, once the connection is set up. `outputs` is the number of `OUT`
    /// parameters, which come last.
    pub(crate) async fn run(self, outputs: usize) -> Result<OutParameters, StoreError> {
        let call = async |client: &Client, session: &mut Session| {
            // A conflict means that another transaction has committed, so the store makes progress.
            loop {
                match self.execute(client, session, outputs).await {
                    Err(error) if error.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE) => (),
                    result => return result,
                }
                // The error arrives before the server is ready again. If PgBouncer sees it become
                // ready in the middle of the next call, it gives the session to another client.
                client.check_connection().await?;
            }
        };
        let row = if self.is_urgent {
            self.pool.run_at_once(call).await
        } else {
            self.pool.run(call).await
        };
        row.map(OutParameters)
    }

    async fn execute(
        &self,
        client: &Client,
        session: &mut Session,
        outputs: usize,
    ) -> Result<Row, Error> {
        if let Session::Unknown = session {
            *session = Session::set_up(client, &self.schema.to_string()).await?;
            if self.is_forwarded && matches!(session, Session::Own(_)) {
                client.batch_execute(FORWARDING_SETTINGS).await?;
            }
        }
        if self.is_forwarded {
            return client.query_typed_one(&self.statement(outputs), &[]).await;
        }
        let mut values = Vec::<&(dyn ToSql + Sync)>::with_capacity(self.arguments.len());
        let mut types = Vec::with_capacity(self.arguments.len());
        for (value, sql_type) in &self.arguments {
            values.push(&**value);
            types.push(sql_type.clone());
        }
        let Session::Own(prepared) = session else {
            let parameters = Vec::from_iter(values.into_iter().zip(types));
            return client.query_typed_one(&self.statement(outputs), &parameters).await;
        };
        if !prepared.contains_key(self.procedure) {
            prepared.insert(
                self.procedure,
                client.prepare_typed(&self.statement(outputs), &types).await?,
            );
        }
        client.query_one(&prepared[self.procedure], &values).await
    }

    fn statement(&self, outputs: usize) -> String {
        let mut statement = format!("CALL {}.{}(", self.schema, self.procedure);
        for (number, (value, sql_type)) in (1..).zip(&self.arguments) {
            let written = if self.is_forwarded {
                let constant =
                    value.to_text().map_or_else(|| "NULL".into(), |text| escape_literal(&text));
                write!(statement, "{constant}::pg_catalog.{},", sql_type.name())
            } else {
                write!(statement, "${number},")
            };
            written.expect("a string has room");
        }
        statement + &vec!["NULL"; outputs].join(",") + ")"
    }
}

/// The `OUT` parameters of a procedure.
pub(crate) struct OutParameters(Row);

impl OutParameters {
    pub(crate) fn value<'a, T: FromSql<'a>>(&'a self, name: &str) -> T {
        self.0.get(name)
    }

    /// An array that the procedure has never assigned is empty.
    pub(crate) fn array<'a, T: FromSql<'a>>(&'a self, name: &str) -> Vec<T> {
        self.value::<Option<Vec<T>>>(name).unwrap_or_default()
    }
}
