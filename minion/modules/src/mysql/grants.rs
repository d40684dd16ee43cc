//! `mysql_grants.*`: the privileges of a user on exactly one of `*.*`, `database.*` and
//! `database.table`.
//!
//! **Invariant.** A grant never creates its user, who would have no password.

use super::client::{Client, identifier, literal};
use super::user::Account;
use saltern_host::words::{line, word};
use saltern_host::{Args, ArgumentError, Found, FunctionError, Host, Looked, python};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const ALL: &str = "ALL PRIVILEGES";
const GRANT_OPTION: &str = "GRANT OPTION";

/// Other names of privileges, and the ones that every server takes.
const SYNONYMS: [(&str, &str); 4] = [
    ("ALL", ALL),
    ("BINLOG MONITOR", "REPLICATION CLIENT"),
    ("REPLICATION REPLICA", "REPLICATION SLAVE"),
    ("REPLICA MONITOR", "SLAVE MONITOR"),
];

/// Privileges as SQL, with one for each column: ``SELECT (`id`)``.
type Privileges = BTreeSet<String>;

struct Grant {
    client: Client,
    account: Account,
    /// As `SHOW GRANTS` writes it.
    object: String,
    named: Privileges,
    subject: String,
}

pub(super) fn present(host: &Host, args: &Args) -> Looked {
    let grant = Grant::read(host, args)?;
    let Some(user) = grant.account.find(host, &grant.client)? else {
        return Found::lacking(format!("User {} does not exist", grant.account));
    };

    let held = grant.held(host)?;
    let tls = required_tls(args, &user)?;
    let mut sql =
        Vec::from_iter(tls.map(|tls| format!("ALTER USER {} REQUIRE {tls}", grant.account.sql())));
    if !grant.named.iter().all(|privilege| covers(&held, privilege)) {
        if args.flag("revoke_first", false)? {
            sql.extend(grant.statements("REVOKE", "FROM", held.difference(&grant.named)));
        }
        sql.extend(grant.statements("GRANT", "TO", grant.named.iter()));
    }

    if sql.is_empty() {
        return Found::as_wanted(format!("{} is already present", grant.subject));
    }

    grant.client.change(
        &grant.subject,
        "added",
        json!({args.required_text("name")?: "Present"}),
        sql.join(";\n"),
    )
}

pub(super) fn absent(host: &Host, args: &Args) -> Looked {
    let grant = Grant::read(host, args)?;
    let held = grant
        .account
        .find(host, &grant.client)?
        .map(|_| grant.held(host))
        .transpose()?
        .unwrap_or_default();
    let sql = grant.statements(
        "REVOKE",
        "FROM",
        grant.named.iter().filter(|privilege| covers(&held, privilege)),
    );

    if sql.is_empty() {
        return Found::as_wanted(format!(
            "{} is not present, so it cannot be revoked",
            grant.subject
        ));
    }

    grant.client.change(
        &grant.subject,
        "revoked",
        json!({args.required_text("name")?: "Absent"}),
        sql.join(";\n"),
    )
}

impl Grant {
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let grant = args.required_text("grant")?;
        let database = line("database", &args.required_text("database")?)?;
        let account = Account::read(args, "user")?;
        let mut named = privileges(&grant)?;
        named.extend(args.flag("grant_option", false)?.then(|| GRANT_OPTION.into()));
        let subject = format!("Grant {grant} on {database} to {account}");
        let object = object(&database, args.flag("escape", true)?)?;
        Ok(Self { client: Client::new(host, args)?, account, object, named, subject })
    }

    fn held(&self, host: &Host) -> Result<Privileges, FunctionError> {
        let on = format!(" ON {} TO ", self.object);
        let mut held = Privileges::new();
        let shown = self.client.ask(host, &format!("SHOW GRANTS FOR {}", self.account.sql()))?;
        for (list, rest) in
            shown.lines().filter_map(|line| line.strip_prefix("GRANT ")?.split_once(&on))
        {
            if !rest.starts_with("PUBLIC") {
                held.extend(privileges(list)?);
                held.extend(rest.contains(" WITH GRANT OPTION").then(|| GRANT_OPTION.into()));
            }
        }

        // MySQL 8 spells out all privileges on `*.*`.
        if self.named.contains(ALL) && held.contains("SUPER") {
            let known = self.client.ask(host, "SHOW PRIVILEGES")?.to_uppercase();
            let mut known = known.lines().filter_map(|row| row.split('\t').next());
            if known
                .all(|name| held.contains(name) || ["USAGE", "PROXY", GRANT_OPTION].contains(&name))
            {
                held.insert(ALL.into());
            }
        }

        Ok(held)
    }

    /// `ALL PRIVILEGES` cannot stand in a list.
    fn statements<'a>(
        &self,
        verb: &str,
        to: &str,
        privileges: impl Iterator<Item = &'a String>,
    ) -> Vec<String> {
        let (all, others): (Vec<&str>, Vec<&str>) =
            privileges.map(String::as_str).partition(|name| *name == ALL);
        let lists = [all, others].into_iter().filter(|list| !list.is_empty());
        lists
            .map(|list| {
                format!("{verb} {} ON {} {to} {}", list.join(", "), self.object, self.account.sql())
            })
            .collect()
    }
}

fn covers(held: &Privileges, privilege: &str) -> bool {
    held.contains(privilege) || privilege != GRANT_OPTION && held.contains(ALL)
}

/// Reads `select (id, name), insert`. `USAGE` is no privilege at all.
fn privileges(list: &str) -> Result<Privileges, ArgumentError> {
    let mut privileges = Privileges::new();
    let mut in_columns = false;
    let separates = |letter| {
        in_columns = letter == '(' || in_columns && letter != ')';
        letter == ',' && !in_columns
    };

    for item in list.split(separates) {
        let (name, columns) = item.split_once('(').unwrap_or((item, ""));
        let name = word(
            "a privilege",
            &name.split_whitespace().collect::<Vec<_>>().join(" ").to_uppercase(),
            " _",
        )?;
        if name.split(' ').any(|part| part == "ON") {
            return Err(ArgumentError(format!("grant takes privileges only, not {name}")));
        }

        let name = SYNONYMS
            .iter()
            .find(|(synonym, _)| *synonym == name)
            .map_or(name.as_str(), |(_, name)| name);

        for column in columns
            .split(',')
            .map(|column| column.trim().trim_matches([' ', '`', ')']).to_lowercase())
        {
            privileges.insert(if column.is_empty() {
                name.into()
            } else {
                format!("{name} ({})", identifier(&column))
            });
        }
    }

    privileges.remove("USAGE");
    Ok(privileges)
}

/// In `database.*` an underscore stands for any character, unless it is escaped. Without `escape`
/// the state has done the quoting.
fn object(given: &str, escapes: bool) -> Result<String, ArgumentError> {
    let (database, table) = given
        .rsplit_once('.')
        .ok_or_else(|| ArgumentError(format!("database needs its tables, as in {given}.*")))?;
    let quoted = |name: &str| match name {
        "*" => name.into(),
        _ if escapes => identifier(name),
        _ => identifier(&name.trim_matches('`').replace("``", "`").replace("%%", "%")),
    };

    let (kind, database) =
        match database.split_once(' ').filter(|_| !escapes && !database.starts_with('`')) {
            Some((kind, database)) => {
                (word("a kind of routine", kind, "")?.to_uppercase() + " ", database)
            }
            None => (String::new(), database),
        };

    let database =
        if escapes && table == "*" { database.replace('_', r"\_") } else { database.into() };
    Ok(format!("{kind}{}.{}", quoted(&database), quoted(table)))
}

/// What `ssl_option` asks for as SQL, unless `user` has it.
fn required_tls(args: &Args, user: &Value) -> Result<Option<String>, ArgumentError> {
    let mut clauses = Vec::new();
    let mut holds = true;
    for (name, value) in
        args.mapping("ssl_option")?.iter().filter(|(_, value)| python::is_true(value))
    {
        let name = name.to_uppercase();
        let (clause, has) = match name.as_str() {
            "SSL" => (name, user["tls"] != ""),
            "X509" => (name, user["tls"] == "X509"),
            "CIPHER" | "ISSUER" | "SUBJECT" => {
                (format!("{name} {}", literal(&python::text(value))), user[&name] == *value)
            }
            _ => {
                return Err(ArgumentError(format!(
                    "ssl_option takes SSL, X509, CIPHER, ISSUER and SUBJECT, not {name}"
                )));
            }
        };

        clauses.push(clause);
        holds &= has;
    }

    Ok((!holds).then(|| clauses.join(" AND ")))
}
