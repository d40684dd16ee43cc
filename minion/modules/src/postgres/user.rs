//! The states `postgres_user.present` and `postgres_user.absent`.
//!
//! A role and its group memberships change in one transaction. Attributes that the state does not
//! mention keep their values.

use super::password::Password;
use super::psql::{PgObject, identifier, literal};
use saltern_host::validate::checked_line;
use saltern_host::{Args, CheckResult, FunctionError, Host};
use serde_json::json;

/// The boolean attributes of a role. Each row has the state argument, the column in `pg_roles`, and
/// the SQL keyword.
const ATTRIBUTES: [(&str, &str, &str); 6] = [
    ("createdb", "rolcreatedb", "CREATEDB"),
    ("createroles", "rolcreaterole", "CREATEROLE"),
    ("inherit", "rolinherit", "INHERIT"),
    ("login", "rolcanlogin", "LOGIN"),
    ("replication", "rolreplication", "REPLICATION"),
    ("superuser", "rolsuper", "SUPERUSER"),
];

/// Checks `postgres_user.present`, and plans to create the role or to update its attributes,
/// password and groups.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let role = PgObject::new(host, args, "User")?;
    let valid_until = args.non_empty_line("valid_until")?;
    let expiry = literal(valid_until.as_deref().unwrap_or("infinity"));

    // Select the role's attributes, whether it already has the desired expiry, and its groups.
    // `find` completes the query by comparing `rolname` with the role's name.
    let query = format!(
        "SELECT *, coalesce(rolvaliduntil, 'infinity') = {expiry}::timestamptz AS has_expiry, \
         ARRAY(SELECT pg_get_userbyid(roleid) FROM pg_auth_members WHERE member = r.oid) AS groups \
         FROM pg_roles r WHERE rolname"
    );

    // The row is JSON null if the role does not exist, so every given attribute then differs.
    let row = role.find(host, &query)?.unwrap_or_default();

    // Collect the role options that have to change.
    let mut changes = json!({});
    let mut options = String::new();
    for (argument, column, keyword) in ATTRIBUTES {
        if let Some(desired) =
            args.optional_flag(argument)?.filter(|desired| row[column] != *desired)
        {
            options += &format!(" {}{keyword}", if desired { "" } else { "NO" });
            changes[argument] = desired.into();
        }
    }

    if valid_until.is_some() && row["has_expiry"] != true {
        options += &format!(" VALID UNTIL {expiry}");
        changes["valid_until"] = valid_until.into();
    }
    if let Some(hash) = password_hash_to_store(host, args, &role, row.is_null())? {
        options += &format!(" PASSWORD {}", literal(&hash));
        changes["password"] = true.into();
    }

    // Keep only the groups that the role has not joined yet.
    let mut groups = args.items("groups")?;
    groups.retain(|group| {
        row["groups"].as_array().is_none_or(|joined| !joined.contains(&json!(group)))
    });

    let mut sql = role.statement(if row.is_null() { "CREATE" } else { "ALTER" }, &options);
    for group in &groups {
        sql += &format!(
            "GRANT {} TO {};\n",
            identifier(&checked_line("groups", group)?),
            identifier(&role.name)
        );
        changes["groups"] = json!(groups);
    }

    let sql = format!("BEGIN; {sql} COMMIT;");
    if row.is_null() {
        return role.create(sql);
    }

    // Empty SQL makes `alter` report that the role is in sync.
    let sql = if changes == json!({}) { String::new() } else { sql };
    role.alter(changes, sql)
}

/// Returns the password hash to store for the role, or `None` if the password does not have to
/// change. `default_password` applies only to a new role.
fn password_hash_to_store(
    host: &Host,
    args: &Args,
    role: &PgObject,
    is_new: bool,
) -> Result<Option<String>, FunctionError> {
    let default = Password::read(args, "default_password", &role.name)?.filter(|_| is_new);
    let Some(password) = Password::read(args, "password", &role.name)?.or(default) else {
        return Ok(None);
    };

    // Only a superuser may read `pg_authid`. Other users set `refresh_password`, which skips the
    // comparison and always stores the password.
    if !is_new && !args.flag("refresh_password", false)? {
        let row =
            role.find(host, "SELECT rolpassword FROM pg_authid WHERE rolname")?.unwrap_or_default();
        if row["rolpassword"].as_str().is_some_and(|stored| password.matches_stored_hash(stored)) {
            return Ok(None);
        }
    }
    Ok(Some(password.hash(host)))
}

/// Checks `postgres_user.absent`, and plans to drop the role if it exists.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let role = PgObject::new(host, args, "User")?;
    let sql = role.statement("DROP", "");
    role.remove(host, "SELECT rolname FROM pg_roles WHERE rolname", sql)
}
