//! The `shadow.*` functions, which read and change the passwords of local users and their ageing.

use super::functions::run;
use super::name;
use super::password::AGEING_FIELDS;
use crate::{Args, Function, FunctionError, FunctionResult, Host, HostMut};
use serde_json::json;
use std::collections::BTreeSet;

/// Salt's names for the columns of shadow(5). All but the first two hold a number of days.
const COLUMNS: [&str; 8] = ["name", "passwd", "lstchg", "min", "max", "warn", "inact", "expire"];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("shadow.default_hash", |_, _| Ok(json!("!").into())),
    Function::writes("shadow.del_password", |host, args| {
        run(host, &host.tool("passwd --delete").arg(name(args)?))
    }),
    Function::reads("shadow.gen_password", gen_password),
    Function::reads("shadow.info", info),
    Function::reads("shadow.list_users", |host, _| {
        let text = read(host)?;
        let names: BTreeSet<&str> = text.lines().filter_map(|row| row.split(':').next()).collect();
        Ok(json!(names).into())
    }),
    Function::writes("shadow.lock_password", |host, args| set_lock(host, args, true)),
    Function::writes("shadow.set_date", set_ageing),
    Function::writes("shadow.set_expire", set_ageing),
    Function::writes("shadow.set_inactdays", set_ageing),
    Function::writes("shadow.set_maxdays", set_ageing),
    Function::writes("shadow.set_mindays", set_ageing),
    Function::writes("shadow.set_password", |host, args| {
        let line = format!("{}:{}\n", name(args)?, args.line("password")?.unwrap_or_default());
        run(host, &host.tool("chpasswd --encrypted").stdin(line))
    }),
    Function::writes("shadow.set_warndays", set_ageing),
    Function::writes("shadow.unlock_password", |host, args| set_lock(host, args, false)),
];

fn read(host: &Host) -> Result<String, FunctionError> {
    Ok(host.read_text("/etc/shadow")?.unwrap_or_default())
}

/// Implements `shadow.info`. An empty number is -1, and every field of an unknown user is empty.
fn info(host: &Host, args: &Args) -> FunctionResult {
    let user = args.required_text("name")?;
    let text = read(host)?;
    let row = text.lines().find(|row| row.split(':').next() == Some(user.as_str()));

    let mut fields = row.unwrap_or_default().split(':');
    let mut info = json!({});
    for (index, column) in COLUMNS.into_iter().enumerate() {
        let field = fields.next().unwrap_or_default();
        let is_number = row.is_some() && index >= 2;
        info[column] =
            if is_number { json!(field.parse().unwrap_or(-1_i64)) } else { json!(field) };
    }
    Ok(info.into())
}

fn set_lock(host: &HostMut, args: &Args, locked: bool) -> FunctionResult {
    let info = info(host, args)?.value;
    let is_locked = info["passwd"].as_str().is_some_and(|hash| hash.starts_with('!'));
    if info["name"] != "" && is_locked == locked {
        return Ok(json!(true).into());
    }
    run(host, &host.tool(if locked { "passwd --lock" } else { "passwd --unlock" }).arg(name(args)?))
}

/// Implements the functions that set one ageing field. The signature of each admits only its own
/// field.
fn set_ageing(host: &HostMut, args: &Args) -> FunctionResult {
    run(host, &host.tool("chage").args(args.options(&AGEING_FIELDS)?).arg(name(args)?))
}

fn gen_password(host: &Host, args: &Args) -> FunctionResult {
    let method = match args.choice("algorithm", &["sha512", "sha256", "md5"])? {
        Some("md5") => "-1",
        Some("sha256") => "-5",
        Some(_) | None => "-6",
    };

    let mut openssl = host.tool("openssl passwd -stdin").arg(method);
    if let Some(salt) = args.non_empty_line("crypt_salt")? {
        openssl = openssl.arg("-salt").arg(salt);
    }
    let password = args.line("password")?.unwrap_or_default();
    Ok(json!(host.output(&openssl.stdin(format!("{password}\n")))?).into())
}
