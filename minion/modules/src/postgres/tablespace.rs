//! The states `postgres_tablespace.present` and `postgres_tablespace.absent`.

use super::psql::{PgObject, alterations, clauses, identifier, literal, require_unchanged};
use saltern_host::validate::checked_word;
use saltern_host::{Args, CheckResult, Host};
use serde_json::json;

/// The query for a tablespace's owner, directory and options. It ends with the name column, and
/// [`PgObject::find`] appends `= '<name>'`.
const TABLESPACE_QUERY: &str = "SELECT pg_get_userbyid(spcowner) AS owner, \
                          pg_tablespace_location(oid) AS directory, \
                          spcoptions FROM pg_tablespace WHERE spcname";

/// Checks `postgres_tablespace.present`, and plans to create the tablespace or to change its owner
/// and options.
///
/// Fails if an existing tablespace is in another directory.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let tablespace = PgObject::new(host, args, "Tablespace")?;

    // Each rule has the state argument, its SQL clause and the function that quotes its value.
    let create = tablespace.statement(
        "CREATE",
        &clauses(args, &[("owner", "OWNER", identifier), ("directory", "LOCATION", literal)])?,
    );
    let row = tablespace.find(host, TABLESPACE_QUERY)?;

    // Collect the options that do not have the desired value yet. The catalog column `spcoptions`
    // lists them as `name=value`.
    let stored = row.as_ref().and_then(|row| row["spcoptions"].as_array());
    let mut options = Vec::new();
    for (name, value) in args.texts_by_name("options")? {
        let option = format!(
            "{}={}",
            checked_word("an option", &name, "_")?,
            checked_word(&name, &value, ".")?
        );
        if stored.is_none_or(|stored| !stored.contains(&json!(option))) {
            options.push(option);
        }
    }

    let set_options: String = options
        .iter()
        .map(|option| tablespace.statement("ALTER", &format!("SET ({option})")))
        .collect();
    let Some(row) = row else { return tablespace.create(create + &set_options) };

    require_unchanged(args, &row, "directory", |path| path.trim_end_matches('/').into())?;
    let (mut changes, sql) =
        alterations(&tablespace, args, &row, &[("owner", "OWNER TO", identifier)])?;
    if !options.is_empty() {
        changes["options"] = options.into();
    }

    tablespace.alter(changes, sql + &set_options)
}

/// Checks `postgres_tablespace.absent`, and plans to drop the tablespace if it exists.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let tablespace = PgObject::new(host, args, "Tablespace")?;
    let sql = tablespace.statement("DROP", "");
    tablespace.remove(host, TABLESPACE_QUERY, sql)
}
