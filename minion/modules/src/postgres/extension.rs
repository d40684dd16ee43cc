//! The states `postgres_extension.present` and `postgres_extension.absent`.

use super::psql::{Clause, PgObject, alterations, clauses, identifier, literal};
use saltern_host::{Args, CheckResult, Host};

/// The query for an extension's schema and version. It ends with the name column, and
/// [`PgObject::find`] appends `= '<name>'`.
const EXTENSION_QUERY: &str = "SELECT nspname AS schema, extversion AS ext_version FROM pg_extension \
                         JOIN pg_namespace n ON n.oid = extnamespace WHERE extname";

/// Checks `postgres_extension.present`, and plans to create the extension or to change its schema
/// and version.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    const CREATION: [Clause; 3] = [
        ("schema", "SCHEMA", identifier),
        ("ext_version", "VERSION", literal),
        ("from_version", "FROM", literal),
    ];
    const CHANGE: [Clause; 2] =
        [("schema", "SET SCHEMA", identifier), ("ext_version", "UPDATE TO", literal)];

    let extension = PgObject::new(host, args, "Extension")?;
    let create = extension.statement("CREATE", &clauses(args, &CREATION)?);
    let Some(row) = extension.find(host, EXTENSION_QUERY)? else { return extension.create(create) };
    let (changes, sql) = alterations(&extension, args, &row, &CHANGE)?;
    extension.alter(changes, sql)
}

/// Checks `postgres_extension.absent`, and plans to drop the extension if it exists.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    args.at_most_one(&["cascade", "restrict"])?;
    let extension = PgObject::new(host, args, "Extension")?;
    let sql = extension
        .statement("DROP", if args.flag("cascade", false)? { "CASCADE" } else { "RESTRICT" });
    extension.remove(host, EXTENSION_QUERY, sql)
}
