//! The options that every command takes: the masters to contact, the caller's credentials and the
//! output format.

use super::CliError;
use crate::output::{ColorWhen, Format, Screen};
use saltern_client::Client;
use saltern_client::server::{SOCKET_DEFAULT, Server, ServerAddress, Token};
use saltern_client::tls::{self, Trust};
use saltern_wire::RequestId;
use saltern_wire::config::list_items;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::io::Entropy;
use sha2::{Digest, Sha256};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

/// The maximum size of a token file, in bytes. A token is one short line.
const TOKEN_BYTES_MAX: u64 = 16 * 1024;

/// The maximum number of `--server` addresses, which is the maximum number of masters in a cluster
/// (32).
const SERVERS_MAX: usize = saltern_wire::limits::MASTERS_MAX;

/// The options that every `saltern` command takes.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalOptions {
    /// The output format
    #[arg(
        short,
        long,
        visible_alias = "out",
        global = true,
        value_enum,
        value_name = "FORMAT",
        default_value = "text"
    )]
    pub output: Format,
    /// Do not shorten long output on a terminal. Output to a file or a pipe is always complete
    #[arg(long, global = true)]
    pub full: bool,
    /// Do not ask for confirmation
    #[arg(short, long, global = true)]
    pub yes: bool,
    /// When to use colours
    #[arg(long, global = true, value_enum, value_name = "WHEN", default_value = "auto")]
    pub color: ColorWhen,
    /// The address of a master's API: unix:///PATH or https://HOST[:4511]. Repeat the option to try
    /// several masters in order
    #[arg(
        long,
        global = true,
        env = unless_empty("SALTERN_SERVER"),
        value_name = "URL",
        default_value = SOCKET_DEFAULT
    )]
    server: Vec<ServerList>,
    /// Read the API token from this file, or set SALTERN_TOKEN to the token itself. A token is also
    /// used on a Unix socket
    #[arg(long, global = true, env = unless_empty("SALTERN_TOKEN_FILE"), value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Trust the cluster CA that has this fingerprint, as shown by `saltern cluster status`
    #[arg(
        long,
        global = true,
        env = unless_empty("SALTERN_CA_FINGERPRINT"),
        value_name = "HEX",
        conflicts_with = "ca_file"
    )]
    pub ca_fingerprint: Option<Fingerprint>,
    /// Trust the CA certificates in this PEM file
    #[arg(long, global = true, env = unless_empty("SALTERN_CA_FILE"), value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Return only data that a majority of the voters confirms to be current. Exit with 75 if there
    /// is no quorum
    #[arg(long, global = true)]
    pub consistent: bool,
    /// Also show how recent the data is: as metadata with -o json or -o yaml, and otherwise as a
    /// line on stderr
    #[arg(long, global = true)]
    pub as_of: bool,
    /// Repeat a read-only command at this interval until you press Ctrl-C [default: 2s]
    #[arg(
        long,
        global = true,
        value_name = "DURATION",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "2s",
        value_parser = super::duration::parse
    )]
    pub watch: Option<std::time::Duration>,
    /// Retry a write whose outcome was unknown, with the request id from the error message. If the
    /// write had succeeded, its result is returned and it is not applied twice
    #[arg(long, global = true, value_name = "HEX")]
    pub request_id: Option<RequestId>,
}

/// The list of server addresses in one `--server` option or in `SALTERN_SERVER`.
#[derive(Debug, Clone)]
struct ServerList(Vec<ServerAddress>);

impl FromStr for ServerList {
    type Err = <ServerAddress as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        list_items(text).map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

/// Returns `name`, or `None` if that environment variable is set but empty. This makes clap ignore
/// the empty variables that environment files often leave.
fn unless_empty(name: &'static str) -> Option<&'static str> {
    std::env::var_os(name).is_none_or(|value| !value.is_empty()).then_some(name)
}

impl GlobalOptions {
    /// Creates the screen for the process's stdout and stderr, as the options ask for it.
    pub fn screen(&self) -> Screen {
        let mut screen = Screen::standard(self.output, self.color);
        screen.set_shortens(!self.full && std::io::stdout().is_terminal());
        screen.set_assumes_yes(self.yes);
        screen
    }

    /// Builds an API client for the selected masters.
    ///
    /// Fails with `Usage` if the number of servers is out of range, or if the token or the CA is
    /// unreadable, invalid or missing where required.
    pub fn client(&self, entropy: Arc<dyn Entropy>) -> Result<Client, CliError> {
        self.client_with(self.token()?.as_ref(), entropy)
    }

    /// Builds an API client like [`Self::client`], but with `token` as its only credentials.
    pub(crate) fn client_with(
        &self,
        token: Option<&Token>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Client, CliError> {
        let mut client = Client::new(self.servers_with(token)?, entropy, self.request_id);
        client.set_consistent(self.consistent);
        client.allow_balancer();
        Ok(client)
    }

    /// Returns the servers that `--server` selects, each with its token and trusted CA.
    ///
    /// Fails with `Usage` if the number of servers is out of range, if the token or the CA file is
    /// unreadable or invalid, or if an `https` server is named without a CA.
    pub fn servers(&self) -> Result<Vec<Server>, CliError> {
        self.servers_with(self.token()?.as_ref())
    }

    fn servers_with(&self, token: Option<&Token>) -> Result<Vec<Server>, CliError> {
        let count = self.addresses().count();
        if !(1..=SERVERS_MAX).contains(&count) {
            let message = format!(
                "--server or SALTERN_SERVER lists {count} addresses; specify between 1 and \
                 {SERVERS_MAX}"
            );
            return Err(CliError::Usage(message));
        }

        // All `https` servers share one TLS configuration, which is built on first use.
        let mut tls_config = None;
        let mut servers = Vec::with_capacity(count);
        for address in self.addresses() {
            servers.push(match address {
                ServerAddress::Unix(path) => Server::UnixWith {
                    path: path.clone(),
                    token: token.cloned(),
                    authorities: self.authorities()?,
                },
                ServerAddress::Https(address) => {
                    let tls = match &tls_config {
                        Some(config) => config,
                        None => tls_config.insert(Arc::new(self.tls()?)),
                    };
                    Server::Https {
                        address: address.clone(),
                        tls: tls.clone(),
                        token: token.cloned(),
                    }
                }
            });
        }

        Ok(servers)
    }

    /// Returns advice to print when access is denied. It depends on the transport, because callers
    /// are identified by a token over `https`, and by their Unix user or a token on a socket.
    pub fn advice_when_denied(&self) -> &'static str {
        if !self.has_explicit_token() && self.login_file().is_some_and(|path| path.is_file()) {
            "Your stored login was used. Run `saltern login` to sign in again, or `saltern logout` \
             to remove it."
        } else if self.addresses().any(|server| matches!(server, ServerAddress::Https(_))) {
            if self.has_explicit_token() {
                "The token was read from --token-file, SALTERN_TOKEN_FILE or SALTERN_TOKEN, \
                 whichever is set first in this order."
            } else {
                "Requests over HTTPS need a login or an API token. Run `saltern login`, pass \
                 --token-file FILE, or set SALTERN_TOKEN_FILE or SALTERN_TOKEN."
            }
        } else {
            "Without a token, only root, the master's own user and users with an access rule are \
             allowed to use the Unix socket. If a token is set, its permissions apply instead: \
             check --token-file, SALTERN_TOKEN_FILE and SALTERN_TOKEN."
        }
    }

    /// Returns whether an option or a variable gives a token, which has priority over a login.
    pub(super) fn has_explicit_token(&self) -> bool {
        self.token_file.is_some()
            || std::env::var_os("SALTERN_TOKEN").is_some_and(|text| !text.is_empty())
    }

    /// Returns the path of the file for this user's login to the selected cluster, or `None` if the
    /// user has no home directory.
    ///
    /// A cluster is identified by its CA if the operator names that, and otherwise by the addresses
    /// of its masters.
    pub(super) fn login_file(&self) -> Option<PathBuf> {
        let dir = |name| std::env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
        let state_dir =
            dir("XDG_STATE_HOME").or_else(|| Some(dir("HOME")?.join(".local/state")))?;

        // The CA file may be a pipe, whose content must be left for the connection.
        let is_pipe = self.ca_file.as_ref().is_some_and(|path| !path.is_file());
        let authorities = if is_pipe { Vec::new() } else { self.authorities().unwrap_or_default() };
        let mut names: Vec<String> = authorities.iter().map(ToString::to_string).collect();
        if names.is_empty() {
            names.extend(self.addresses().map(ToString::to_string));
        }
        names.sort();
        Some(state_dir.join("saltern/logins").join(hex::encode(Sha256::digest(names.join("\n")))))
    }

    /// Returns the login that `saltern login` has stored for the selected cluster, if there is one.
    /// Fails if its file is unreadable or malformed.
    pub(crate) fn stored_login(&self) -> Result<Option<Token>, CliError> {
        let path = self.login_file().filter(|path| path.is_file());
        path.map(|path| read_token_file(&path)).transpose()
    }

    fn addresses(&self) -> impl Iterator<Item = &ServerAddress> {
        self.server.iter().flat_map(|list| &list.0)
    }

    fn trust(&self) -> Option<Trust<'_>> {
        self.ca_fingerprint.map(Trust::Fingerprint).or(self.ca_file.as_deref().map(Trust::File))
    }

    /// Returns the fingerprints of the CAs that the operator named, if any.
    fn authorities(&self) -> Result<Vec<Fingerprint>, CliError> {
        let Some(trust) = self.trust() else { return Ok(Vec::new()) };
        trust.fingerprints().map_err(|error| CliError::Usage(error.to_string()))
    }

    /// Builds the TLS configuration for `https` servers. Fails if no CA was named or its file is
    /// invalid.
    fn tls(&self) -> Result<rustls::ClientConfig, CliError> {
        let Some(trust) = self.trust() else {
            let message = "cannot verify an https server without --ca-fingerprint HEX or \
                           --ca-file FILE; run `saltern cluster status` on a master to see the CA \
                           fingerprint";
            return Err(CliError::Usage(message.into()));
        };
        tls::client(&trust).map_err(|error| CliError::Usage(error.to_string()))
    }

    /// Returns the API token from `--token-file`, or else from `SALTERN_TOKEN`, or else the stored
    /// login, or `None`. Fails if the token is unreadable or malformed.
    fn token(&self) -> Result<Option<Token>, CliError> {
        if let Some(path) = &self.token_file {
            return read_token_file(path).map(Some);
        }
        let Some(text) = std::env::var_os("SALTERN_TOKEN").filter(|text| !text.is_empty()) else {
            return self.stored_login();
        };

        match text.to_str().and_then(Token::new) {
            Some(token) => Ok(Some(token)),
            None => Err(CliError::Usage(
                "invalid API token in SALTERN_TOKEN; it must be one word of printable ASCII, as \
                 printed by `saltern token create`"
                    .into(),
            )),
        }
    }
}

/// Reads an API token from the file at `path`. Fails if the file is unreadable, too large or holds
/// no valid token.
fn read_token_file(path: &Path) -> Result<Token, CliError> {
    let usage_error = |cause: &dyn std::fmt::Display| {
        CliError::Usage(format!(
            "cannot use token file {}: {cause}; it must contain only a token from `saltern token \
             create`",
            path.display()
        ))
    };

    let length = std::fs::metadata(path).map_err(|error| usage_error(&error))?.len();
    if length > TOKEN_BYTES_MAX {
        return Err(usage_error(&format!(
            "the token file's size of {length} bytes exceeds the limit of {TOKEN_BYTES_MAX}"
        )));
    }

    let text = std::fs::read_to_string(path).map_err(|error| usage_error(&error))?;
    Token::new(&text).ok_or_else(|| usage_error(&"no valid token found in the file"))
}
