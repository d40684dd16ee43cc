//! `postgres_user.*`. A role and its memberships change in one transaction; attributes that the
//! state does not name stay.

use super::password::Password;
use super::psql::{Object, identifier, literal};
use saltern_host::words::line;
use saltern_host::{Args, FunctionError, Host, Looked};
use serde_json::json;

/// Arguments, their columns in `pg_roles`, and their keywords.
const ATTRIBUTES: [(&str, &str, &str); 6] = [
    ("createdb", "rolcreatedb", "CREATEDB"),
    ("createroles", "rolcreaterole", "CREATEROLE"),
    ("inherit", "rolinherit", "INHERIT"),
    ("login", "rolcanlogin", "LOGIN"),
    ("replication", "rolreplication", "REPLICATION"),
    ("superuser", "rolsuper", "SUPERUSER"),
];

pub(super) fn present(host: &Host, args: &Args) -> Looked {
    let role = Object::new(host, args, "User")?;
    let valid_until = args.filled_line("valid_until")?;
    let expiry = literal(valid_until.as_deref().unwrap_or("infinity"));
    let query = format!(
        "SELECT *, coalesce(rolvaliduntil, 'infinity') = {expiry}::timestamptz AS has_expiry, \
         ARRAY(SELECT pg_get_userbyid(roleid) FROM pg_auth_members WHERE member = r.oid) AS groups \
         FROM pg_roles r WHERE rolname"
    );

    let row = role.find(host, &query)?.unwrap_or_default();
    let mut changes = json!({});
    let mut options = String::new();
    for (argument, column, keyword) in ATTRIBUTES {
        if let Some(wanted) = args.optional_flag(argument)?.filter(|wanted| row[column] != *wanted)
        {
            options += &format!(" {}{keyword}", if wanted { "" } else { "NO" });
            changes[argument] = wanted.into();
        }
    }

    if valid_until.is_some() && row["has_expiry"] != true {
        options += &format!(" VALID UNTIL {expiry}");
        changes["valid_until"] = valid_until.into();
    }
    if let Some(hash) = new_password(host, args, &role, row.is_null())? {
        options += &format!(" PASSWORD {}", literal(&hash));
        changes["password"] = true.into();
    }

    let mut groups = args.items("groups")?;
    groups.retain(|group| row["groups"].as_array().is_none_or(|has| !has.contains(&json!(group))));

    let mut sql = role.statement(if row.is_null() { "CREATE" } else { "ALTER" }, &options);
    for group in &groups {
        sql += &format!(
            "GRANT {} TO {};\n",
            identifier(&line("groups", group)?),
            identifier(&role.name)
        );
        changes["groups"] = json!(groups);
    }

    let sql = format!("BEGIN; {sql} COMMIT;");
    if row.is_null() {
        return role.create(sql);
    }

    let sql = if changes == json!({}) { String::new() } else { sql };
    role.alter(changes, sql)
}

/// The hash that has to be stored, if any.
fn new_password(
    host: &Host,
    args: &Args,
    role: &Object,
    is_new: bool,
) -> Result<Option<String>, FunctionError> {
    let default = Password::read(args, "default_password", &role.name)?.filter(|_| is_new);
    let Some(password) = Password::read(args, "password", &role.name)?.or(default) else {
        return Ok(None);
    };

    // Only a superuser may read this table: `refresh_password` is for the others.
    if !is_new && !args.flag("refresh_password", false)? {
        let row =
            role.find(host, "SELECT rolpassword FROM pg_authid WHERE rolname")?.unwrap_or_default();
        if row["rolpassword"].as_str().is_some_and(|stored| password.is_stored_as(stored)) {
            return Ok(None);
        }
    }
    Ok(Some(password.hash(host)))
}

pub(super) fn absent(host: &Host, args: &Args) -> Looked {
    let role = Object::new(host, args, "User")?;
    let sql = role.statement("DROP", "");
    role.remove(host, "SELECT rolname FROM pg_roles WHERE rolname", sql)
}
