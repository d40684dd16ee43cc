//! The states `postgres_schema.present` and `postgres_schema.absent`.

use super::psql::{PgObject, clauses, identifier, required};
use saltern_host::{Args, CheckResult, FunctionError, Host};
use serde_json::json;

/// The query for a schema. It ends with the name column, and [`PgObject::find`] appends
/// `= '<name>'`.
const SCHEMA_QUERY: &str = "SELECT nspname FROM pg_namespace WHERE nspname";

/// Returns the schema that the state names, with a connection to the database `dbname`.
fn schema_of(host: &Host, args: &Args) -> Result<PgObject, FunctionError> {
    PgObject::new(host, &args.clone().with("maintenance_db", required(args, "dbname")?), "Schema")
}

/// Checks `postgres_schema.present`, and plans to create the schema if it is missing. As in Salt,
/// an existing schema keeps its owner.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let schema = schema_of(host, args)?;
    let create =
        schema.statement("CREATE", &clauses(args, &[("owner", "AUTHORIZATION", identifier)])?);
    if schema.find(host, SCHEMA_QUERY)?.is_some() {
        schema.alter(json!({}), String::new())
    } else {
        schema.create(create)
    }
}

/// Checks `postgres_schema.absent`, and plans to drop the schema if it exists.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let schema = schema_of(host, args)?;
    let sql = schema.statement("DROP", "");
    schema.remove(host, SCHEMA_QUERY, sql)
}
