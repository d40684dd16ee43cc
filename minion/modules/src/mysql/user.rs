//! `mysql_user.*`.

use super::client::{Client, identifier, literal};
use saltern_host::words::line;
use saltern_host::{Args, ArgumentError, Found, FunctionError, Host, Looked};
use serde_json::{Value, json};
use sha1::{Digest, Sha1};

/// The plugin whose hash has no salt, and can be made and compared here.
const NATIVE: &str = "mysql_native_password";

/// A user, and the hosts that it comes from.
pub(super) struct Account {
    user: String,
    host: String,
}

impl Account {
    pub(super) fn read(args: &Args, argument: &str) -> Result<Self, ArgumentError> {
        let host = args.line("host")?.unwrap_or("localhost".into()).to_lowercase();
        Ok(Self { user: line(argument, &args.required_text(argument)?)?, host })
    }

    pub(super) fn sql(&self) -> String {
        format!("{}@{}", literal(&self.user), literal(&self.host))
    }

    /// How it logs in, and what it has to show of TLS.
    pub(super) fn find(
        &self,
        host: &Host,
        client: &Client,
    ) -> Result<Option<Value>, FunctionError> {
        let sql = format!(
            "SELECT JSON_OBJECT('plugin', CAST(plugin AS CHAR), 'hash', \
             HEX(authentication_string), 'tls', CAST(ssl_type AS CHAR), 'CIPHER', \
             CAST(ssl_cipher AS CHAR), 'ISSUER', CAST(x509_issuer AS CHAR), 'SUBJECT', \
             CAST(x509_subject AS CHAR)) FROM mysql.user WHERE user = {} AND host = {}",
            literal(&self.user),
            literal(&self.host)
        );
        client.row(host, &sql)
    }
}

impl std::fmt::Display for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.user, self.host)
    }
}

enum Credential {
    /// What the server stores; empty for no password.
    Hash(String),
    /// A password that the server hashes with a salt.
    Password(String),
}

pub(super) fn present(host: &Host, args: &Args) -> Looked {
    let account = Account::read(args, "name")?;
    let client = Client::new(host, args)?;
    let (plugin, credential) = wanted(host, args, &client)?;
    let clause = match &credential {
        Credential::Hash(hash) if hash.is_empty() => String::new(),
        Credential::Hash(hash) => format!("AS {}", literal(hash)),
        Credential::Password(password) => format!("BY {}", literal(password)),
    };

    let sql = format!("USER {} IDENTIFIED WITH {} {clause}", account.sql(), identifier(&plugin));
    let subject = format!("User {account}");
    let Some(row) = account.find(host, &client)? else {
        return client.change(
            &subject,
            "added",
            json!({account.user: "Present"}),
            format!("CREATE {sql}"),
        );
    };

    let holds = match &credential {
        _ if row["plugin"] != plugin => false,
        Credential::Hash(hash) => row["hash"] == hex::encode_upper(hash),
        Credential::Password(password) => {
            let user = client
                .with("user", &account.user)?
                .with("password", password)?
                .with("database", "")?;
            user.ask(host, "SELECT CURRENT_USER()") == Ok(account.to_string())
        }
    };

    if holds {
        return Found::as_wanted(format!("{subject} is already present"));
    }

    client.change(
        &format!("Password for user {account}"),
        "changed",
        json!({account.user: "Updated"}),
        format!("ALTER {sql}"),
    )
}

/// The plugin, and what it is given. As in Salt, `auth_plugin` is for MySQL only.
fn wanted(
    host: &Host,
    args: &Args,
    client: &Client,
) -> Result<(String, Credential), FunctionError> {
    let is_mariadb =
        || client.ask(host, "SELECT VERSION()").map(|version| version.contains("MariaDB"));
    if args.flag("unix_socket", false)? {
        return Ok((
            if is_mariadb()? { "unix_socket" } else { "auth_socket" }.into(),
            Credential::Hash(String::new()),
        ));
    }

    let plugin = match args.filled_line("auth_plugin")? {
        Some(plugin) if !is_mariadb()? => plugin,
        _ => NATIVE.into(),
    };

    let credential = match (args.filled_line("password")?, args.filled_line("password_hash")?) {
        (Some(password), _) if plugin != NATIVE => Credential::Password(password),
        (Some(password), _) => Credential::Hash(format!(
            "*{}",
            hex::encode_upper(Sha1::digest(Sha1::digest(password)))
        )),
        (None, Some(hash)) => Credential::Hash(hash),
        (None, None) if args.flag("allow_passwordless", false)? => Credential::Hash(String::new()),
        (None, None) => {
            return Err(ArgumentError(
                "it needs password, password_hash, unix_socket or allow_passwordless".into(),
            )
            .into());
        }
    };

    Ok((plugin, credential))
}

pub(super) fn absent(host: &Host, args: &Args) -> Looked {
    let account = Account::read(args, "name")?;
    let client = Client::new(host, args)?;
    if account.find(host, &client)?.is_none() {
        return Found::as_wanted(format!("User {account} is not present, so it cannot be removed"));
    }
    let sql = format!("DROP USER {}", account.sql());
    client.change(&format!("User {account}"), "removed", json!({account.user: "Absent"}), sql)
}
