//! The `mysql_database.*` states.

use super::client::{MysqlClient, identifier, literal};
use saltern_host::validate::checked_line;
use saltern_host::{Args, CheckOutcome, CheckResult, FunctionError, Host, python};
use serde_json::{Value, json};

/// Checks the `mysql_database.present` state. The change creates the database, or alters its
/// character set and collation.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let name = checked_line("name", &args.required_text("name")?)?;
    let client = MysqlClient::new(host, args)?;
    let subject = format!("Database {name}");

    // The row holds the database's current settings. It is JSON null if the database does not
    // exist.
    let row = find(host, &client, &name)?.unwrap_or_default();

    // Build the clause that `CREATE` and `ALTER` share. `utf8mb3` is another name for `utf8`.
    let normalize = |name: &str| name.to_lowercase().replace("utf8mb3", "utf8");
    let mut changes = json!({});
    let mut sql = format!("DATABASE {}", identifier(&name));
    for (argument, keyword) in [("character_set", "CHARACTER SET"), ("collate", "COLLATE")] {
        let Some(desired) = args.non_empty_line(argument)? else { continue };
        sql += &format!(" {keyword} {}", literal(&desired));
        if normalize(&desired) != normalize(&python::text(&row[argument])) {
            changes[argument] = json!({"before": row[argument], "now": desired});
        }
    }

    if row.is_null() {
        return client.plan_change(
            &subject,
            "created",
            json!({name: "Present"}),
            format!("CREATE {sql}"),
        );
    }

    if changes == json!({}) {
        return CheckOutcome::in_sync(format!("{subject} is already present"));
    }

    client.plan_change(&subject, "updated", changes, format!("ALTER {sql}"))
}

/// Checks the `mysql_database.absent` state. The system database `mysql` is never dropped.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let name = checked_line("name", &args.required_text("name")?)?;
    let client = MysqlClient::new(host, args)?;

    if name.eq_ignore_ascii_case("mysql") {
        return Err(saltern_host::ArgumentError(
            "cannot drop the system database mysql, because it contains the server's accounts"
                .into(),
        )
        .into());
    }

    if find(host, &client, &name)?.is_none() {
        return CheckOutcome::in_sync(format!(
            "Database {name} is not present, so it cannot be removed"
        ));
    }

    let sql = format!("DROP DATABASE {}", identifier(&name));
    client.plan_change(&format!("Database {name}"), "removed", json!({name: "Absent"}), sql)
}

/// Returns the character set and collation of the database `name`, or `None` if it does not exist.
fn find(host: &Host, client: &MysqlClient, name: &str) -> Result<Option<Value>, FunctionError> {
    let columns = "JSON_OBJECT('character_set', default_character_set_name, 'collate', \
                   default_collation_name)";
    client.query_row(
        host,
        &format!(
            "SELECT {columns} FROM information_schema.schemata WHERE schema_name = {}",
            literal(name)
        ),
    )
}
