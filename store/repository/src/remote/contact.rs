//! The arguments and the environment with which git contacts a remote.
//!
//! **Invariants.** Credentials reach git only through variables and private files, because every
//! user of the machine can read its arguments. Git never prompts, and ssh never trusts an unknown
//! host. The caller starts git and enforces the timeout.

use super::{CredentialStore, Remote};
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_wire::files::{FormatError, ObjectId, ObjectKind};
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tempfile::NamedTempFile;

/// The timeout for git commands that only read refs.
pub const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum size of git's output, in bytes. This limits the list of refs.
pub const OUTPUT_BYTES_MAX: u64 = 16 << 20;

/// The ssh command that git uses.
const SSH: &str = "ssh -o BatchMode=yes -o StrictHostKeyChecking=yes -o ConnectTimeout=20 -o \
                   ServerAliveInterval=20";

/// The options with which ssh offers only the configured key.
const SSH_IDENTITY: &str = " -o IdentitiesOnly=yes -o \"IdentityFile=${IDENTITY:-none}\"";

/// The option with which ssh reads the configured host keys instead of the user's.
const SSH_KNOWN_HOSTS: &str = " -o \"UserKnownHostsFile=${KNOWN_HOSTS:-none}\"";

const PROXY_VARIABLES: [&str; 5] =
    ["http_proxy", "https_proxy", "HTTPS_PROXY", "no_proxy", "NO_PROXY"];

/// The variables through which git and ssh find the user's own configuration and keys.
const USER_VARIABLES: [&str; 2] = ["HOME", "SSH_AUTH_SOCK"];

/// The server that a git command contacts.
#[derive(Clone, Copy)]
pub struct Peer<'a> {
    /// The transports that git may use, separated by colons.
    pub protocols: &'a str,
    /// Whether the remote's TLS options apply to the server.
    pub is_own_server: bool,
    /// Whether the server gets the remote's password or key.
    pub sends_credentials: bool,
}

/// The credentials of a remote.
pub struct Login<'a> {
    /// The password for HTTP.
    pub password: Option<&'a str>,
    /// The content of the private key for SSH.
    pub key: Option<&'a str>,
    /// The origin of the credentials. Outside a master, the user's own keys and known hosts apply
    /// unless the remote has others.
    pub store: CredentialStore,
}

impl Peer<'_> {
    /// The remote itself.
    pub const REMOTE: Peer<'static> =
        Peer { protocols: "file:git:http:https:ssh", is_own_server: true, sends_credentials: true };
    /// No server, for a command that only reads the local repository.
    pub const NONE: Peer<'static> =
        Peer { protocols: "", is_own_server: false, sends_credentials: false };
}

/// Returns the arguments with which git lists the branches and tags at `url`.
pub fn list_arguments(url: &str) -> [&str; 6] {
    ["ls-remote", "--heads", "--tags", upload_pack_option(url), "--", url]
}

/// Returns the arguments with which git fetches the newest commits from `url`. The caller appends
/// the refspecs.
pub fn fetch_arguments(url: &str) -> Vec<&str> {
    let options =
        ["fetch", "--quiet", "--keep", "--depth=1", "--no-tags", "--no-recurse-submodules"];
    [&options[..], &[upload_pack_option(url), "--", url]].concat()
}

/// Returns the local ref into which a remote's `reference` is fetched. It is named after a hash,
/// because `a` and `a/b` could not both be refs.
///
/// Fails if the name was crafted for a SHA-1 collision.
pub fn local_ref(reference: &str) -> Result<String, FormatError> {
    Ok(format!("refs/fetched/{}", ObjectId::of(ObjectKind::Blob, reference.as_bytes())?))
}

/// Returns the `--upload-pack` option for the repository at `url`.
///
/// A repository on this machine may belong to another user. Git reads such a repository only if
/// `safe.directory` allows it.
fn upload_pack_option(url: &str) -> &'static str {
    if url.starts_with('/') || url.starts_with("file://") {
        "--upload-pack=git -c 'safe.directory=*' upload-pack"
    } else {
        "--upload-pack=git-upload-pack"
    }
}

/// Sets the environment with which `command`, a git command, contacts `peer` for `remote`.
///
/// Returns temporary files in the directory `scratch`, which the caller must keep until git has
/// exited. Fails if they cannot be written.
pub fn prepare(
    command: &mut Command,
    remote: &Remote,
    peer: Peer<'_>,
    login: &Login<'_>,
    scratch: &Path,
) -> io::Result<Vec<NamedTempFile>> {
    let options = &remote.options;
    let inherited = |name: &'static str| Some((name, std::env::var_os(name)?));

    // Pass the proxy settings on, and restrict the protocols. Abort an HTTP transfer that stays
    // below 1 byte per second for 120 s.
    command.envs(PROXY_VARIABLES.into_iter().filter_map(inherited));
    if let Some(proxy) = &options.proxy {
        command.envs([("http_proxy", proxy), ("https_proxy", proxy)]);
    }
    command.env("GIT_ALLOW_PROTOCOL", peer.protocols);
    command.envs([("GIT_HTTP_LOW_SPEED_LIMIT", "1"), ("GIT_HTTP_LOW_SPEED_TIME", "120")]);

    if let Some(password) = login.password.filter(|_| peer.sends_credentials) {
        let user = options.user.as_deref().unwrap_or("git");
        let pair = format!("{user}:{}", password.trim_end_matches('\n'));
        let header = format!("Authorization: Basic {}", BASE64_STANDARD.encode(pair));

        // Pass two Git settings through the environment: the header, and a ban on redirects.
        // After a redirect, git would send the header to the new host.
        command.envs([
            ("GIT_CONFIG_KEY_0", "http.followRedirects"),
            ("GIT_CONFIG_VALUE_0", "false"),
            ("GIT_CONFIG_KEY_1", "http.extraHeader"),
            ("GIT_CONFIG_VALUE_1", header.as_str()),
            ("GIT_CONFIG_COUNT", "2"),
        ]);
    }

    // Another server's certificate is always verified, with the system's CA certificates.
    if peer.is_own_server {
        command.envs(options.ca_file.as_ref().map(|file| ("GIT_SSL_CAINFO", file)));
        command.envs((options.ssl_verify == Some(false)).then_some(("GIT_SSL_NO_VERIFY", "1")));
    }

    let uses_own_files = login.store == CredentialStore::Configuration;
    if uses_own_files {
        command.envs(USER_VARIABLES.into_iter().filter_map(inherited));
    }

    // ssh reads the private key and the known hosts from files.
    let mut ssh = SSH.to_owned();
    let mut files = Vec::new();
    for (variable, ssh_options, content) in [
        ("IDENTITY", SSH_IDENTITY, login.key.filter(|_| peer.sends_credentials)),
        ("KNOWN_HOSTS", SSH_KNOWN_HOSTS, options.known_hosts.as_deref()),
    ] {
        if content.is_some() || !uses_own_files {
            ssh += ssh_options;
        }

        let Some(content) = content else { continue };
        let mut file = NamedTempFile::new_in(scratch)?;
        writeln!(file, "{}", content.trim_end())?;
        command.env(variable, file.path());
        files.push(file);
    }

    command.env("GIT_SSH_COMMAND", ssh);
    Ok(files)
}

/// Builds an error message from the first lines of git's standard error, followed by advice on how
/// to fix the problem in a program that keeps credentials in `store`.
pub fn error_message(errors: &str, store: CredentialStore) -> String {
    let remedy_for = |on_masters: &'static str, elsewhere: &'static str| match store {
        CredentialStore::Secrets => on_masters,
        CredentialStore::Configuration => elsewhere,
    };
    let remedies = [
        (
            "the URL of the proxy is invalid",
            remedy_for(
                "correct the remote's proxy option or the master's https_proxy variable",
                "correct the remote's proxy option or the variable https_proxy",
            ),
        ),
        (
            "Host key verification failed",
            "add the output of `ssh-keyscan HOST` to the remote's known_hosts option",
        ),
        (
            "Permission denied (",
            remedy_for(
                "the remote requires an authorised SSH key: store one with `saltern secret set`, \
                 and name that secret in the remote's privkey_secret option",
                "the remote requires an authorised SSH key without a passphrase: name its file in \
                 the remote's privkey option",
            ),
        ),
        (
            "could not read Username",
            remedy_for(
                "the remote requires a password: check its user and password_secret options, and \
                 for a submodule also its submodule_urls",
                "the remote requires a password: check its user and password options",
            ),
        ),
        ("git: not found", "install git 2.39 or newer"),
        (
            "error: invalid path '",
            "remove that path from the branch or tag, or list its environment in the remote's \
             saltenv_blacklist option",
        ),
    ];

    // Git quotes a malformed proxy URL with its password, and minions get this message.
    let errors = if errors.contains("proxy URL") || errors.contains("proxy syntax") {
        "the URL of the proxy is invalid"
    } else {
        errors
    };

    let known = remedies.into_iter().find(|(symptom, _)| errors.contains(symptom));
    let first_lines: Vec<_> =
        errors.lines().map(str::trim).take_while(|line| !line.is_empty()).take(3).collect();
    let remedy = known.map_or("check the remote's URL and the network", |(_, remedy)| remedy);
    format!("git failed ({:.300}); {remedy}", first_lines.join(" ").replace(char::is_control, " "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::RemoteOptions;

    /// Returns a command that is prepared for a login with a password and `key`, as text.
    fn prepared(store: CredentialStore, key: Option<&str>) -> String {
        let url = "https://git.test/salt".into();
        let remote = Remote { url, options: RemoteOptions::default(), top_file: None };
        let login = Login { password: Some("hunter2"), key, store };
        let scratch = tempfile::tempdir().unwrap();

        let mut command = Command::new("git");
        prepare(&mut command, &remote, Peer::REMOTE, &login, scratch.path()).unwrap();

        assert_eq!(command.get_args().count(), 0);
        format!("{command:?}")
    }

    #[test]
    fn only_a_master_ignores_the_ssh_files_of_its_user() {
        let on_master = prepared(CredentialStore::Secrets, None);
        let without_key = prepared(CredentialStore::Configuration, None);
        let with_key = prepared(CredentialStore::Configuration, Some("key"));

        assert!(on_master.contains("IdentityFile") && on_master.contains("UserKnownHostsFile"));
        assert!(!without_key.contains("IdentityFile") && !without_key.contains("KnownHostsFile"));
        assert!(with_key.contains("IdentityFile") && !with_key.contains("KnownHostsFile"));
        assert!(without_key.contains("StrictHostKeyChecking=yes"));
    }

    #[test]
    fn the_password_of_a_malformed_proxy_url_is_not_repeated() {
        let errors = "fatal: Invalid proxy URL 'http://ada:hun/ter2@proxy': only SOCKS proxies";

        assert_eq!(
            error_message(errors, CredentialStore::Secrets),
            "git failed (the URL of the proxy is invalid); correct the remote's proxy option or \
             the master's https_proxy variable"
        );
    }
}
