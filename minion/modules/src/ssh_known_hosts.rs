//! The `ssh_known_hosts.*` states and the `ssh.*` functions that manage host keys in a user's or
//! the system's `known_hosts`.
//!
//! **Invariants.** If a fingerprint is given, only the scanned key with that fingerprint is stored.
//! A user's file is read and written as that user, so the user gains nothing by replacing it with a
//! link.

use crate::host::{Permissions, cannot};
use crate::reversal;
use crate::source::{Algorithm, Checksum};
use crate::validate::join_lines;
use crate::{
    Access, Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError,
    FunctionResult, Host, HostMut, Program, StateFunction, StateResult, parameters, ssh,
};
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine};
use hmac::{Hmac, KeyInit, Mac};
use saltern_wire::Value;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction {
        name: "ssh_known_hosts.absent",
        parameters: parameters!("name, user=None, config=None"),
        check: absent,
        watch: None,
    },
    StateFunction {
        name: "ssh_known_hosts.present",
        parameters: parameters!(
            "name, user=None, fingerprint=None, key=None, port=None, enc=None, config=None, \
             hash_known_hosts=True, timeout=5, fingerprint_hash_type=None"
        ),
        check: present,
        watch: None,
    },
];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("ssh.check_known_host", check_known_host),
    Function::reads("ssh.get_known_host_entries", |host, args| {
        let file = KnownHosts::read(host, &to_state_args(args)?)?;
        Ok(file.describe(&file.keys()).into())
    }),
    Function::reads("ssh.recv_known_host_entries", recv_known_host_entries),
    Function::writes("ssh.rm_known_host", |host, args| {
        let report = absent(host, &to_state_args(args)?)?.apply(host)?;
        Ok(json!({"status": "removed", "comment": report.comment}).into())
    }),
    Function::writes("ssh.set_known_host", set_known_host),
];

/// A shell script that replaces the file `$1` with its standard input, and preserves the file's
/// mode.
const REPLACE_SCRIPT: &str = r#"set -e; umask 077; mkdir -p "${1%/*}"; set -- "$(readlink -f "$1")"
    [ ! -e "$1" ] || cp -p "$1" "$1.new~"; cat > "$1.new~"; mv -f "$1.new~" "$1""#;

/// A host's public key: its type (`enc`) and the key in Base64.
#[derive(PartialEq)]
struct HostKey {
    enc: String,
    key: String,
}

impl HostKey {
    /// Parses the key from a `known_hosts` line. Returns `None` unless the line is for `hostname`,
    /// in plain or hashed form.
    fn parse_for_host(line: &str, hostname: &str) -> Option<Self> {
        let [names, enc, key, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };

        let salt = names
            .strip_prefix("|1|")
            .and_then(|rest| BASE64_STANDARD.decode(rest.split('|').next()?).ok());
        let expected_name =
            salt.map_or_else(|| hostname.into(), |salt| hash_hostname(hostname, &salt));
        names
            .split(',')
            .any(|name| name == expected_name)
            .then(|| Self { enc: enc.into(), key: key.into() })
    }

    /// Returns whether this key has `fingerprint`, which is either Salt's hexadecimal digest
    /// or OpenSSH's Base64 SHA-256.
    fn has_fingerprint(&self, fingerprint: &str) -> bool {
        let Ok(bytes) = BASE64_STANDARD.decode(&self.key) else { return false };
        let sha256 = Sha256::digest(&bytes);
        let digits = fingerprint.replace(':', "").to_lowercase();
        fingerprint.trim_start_matches("SHA256:") == BASE64_STANDARD_NO_PAD.encode(sha256)
            || Checksum::parse(&digits)
                .is_some_and(|hash| hash.matches(bytes.as_slice()).unwrap_or(false))
    }
}

/// Returns the SSH host in the arguments `name` and `port`, as `known_hosts` names it.
fn hostname(args: &Args) -> Result<String, ArgumentError> {
    let name = args.word("name", "._-:[]")?.to_lowercase();
    let port = args.integer::<u16>("port")?.filter(|port| *port != 22);
    Ok(port.map_or_else(|| name.clone(), |port| format!("[{name}]:{port}")))
}

/// Formats the `keys` of `hostname` for a result. An empty list becomes null.
fn describe(keys: &[HostKey], hostname: &str, algorithm: Algorithm) -> Value {
    let entry = |HostKey { enc, key }: &HostKey| {
        let fingerprint = ssh::fingerprint(key, algorithm);
        json!({"hostname": hostname, "enc": enc, "key": key, "fingerprint": fingerprint})
    };
    if keys.is_empty() { Value::Null } else { keys.iter().map(entry).collect() }
}

/// Hashes `hostname` in the format that OpenSSH's `HashKnownHosts` writes.
fn hash_hostname(hostname: &str, salt: &[u8]) -> String {
    let mac = Hmac::<sha1::Sha1>::new_from_slice(salt)
        .expect("HMAC takes any length")
        .chain_update(hostname);
    format!(
        "|1|{}|{}",
        BASE64_STANDARD.encode(salt),
        BASE64_STANDARD.encode(mac.finalize().into_bytes())
    )
}

/// Hashes `hostname` for the line of `key`. The salt only has to be unique, not secret. OpenSSH
/// expects 20 bytes.
fn hash_with_new_salt(host: &Host, hostname: &str, key: &str) -> String {
    let seed = format!("{} {} {key}", host.context.id, host.context.clock.wall_unix_micros());
    hash_hostname(hostname, &blake3::hash(seed.as_bytes()).as_bytes()[..20])
}

/// The content of a `known_hosts` file, together with the SSH host whose keys a state manages.
struct KnownHosts {
    /// The user who owns the file, or `None` for the system-wide file.
    user: Option<String>,
    /// The file's path as the state gives it, for messages.
    config: String,
    path: PathBuf,
    text: String,
    /// The SSH host as `known_hosts` names it, which is `[name]:port` for a non-standard port.
    hostname: String,
    /// The hash function for the fingerprints in results.
    algorithm: Algorithm,
}

impl KnownHosts {
    /// Locates and reads the file that the state's arguments describe. A missing file is empty.
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let hostname = hostname(args)?;
        let user = args.non_empty_line("user")?;
        let default = if user.is_some() { ".ssh/known_hosts" } else { "/etc/ssh/ssh_known_hosts" };
        let config = args.non_empty_line("config")?.unwrap_or(default.into());
        let home = user.as_ref().and_then(|user| host.home(user));
        let path = Path::new(home.as_deref().unwrap_or_default()).join(&config);
        host.check_parents(&path)?;

        // Read a user's file as that user, so that a link cannot expose other files.
        let text = match &user {
            None if path.is_relative() => {
                return Err(ArgumentError(format!(
                    "config must be an absolute path if user is not set, but it is {config}"
                ))
                .into());
            }
            None => host.read_config(&path)?,
            Some(_) if home.is_none() || !host.is_file(&path) => String::new(),
            Some(_) => host.output(
                &Program::new("cat")
                    .path_arg("", host.path(&path), Access::Open)
                    .runas(user.clone()),
            )?,
        };

        Ok(Self {
            user,
            config,
            path,
            text,
            hostname,
            algorithm: ssh::fingerprint_algorithm(args)?,
        })
    }

    /// Returns the stored keys of the SSH host.
    fn keys(&self) -> Vec<HostKey> {
        self.text.lines().filter_map(|line| HostKey::parse_for_host(line, &self.hostname)).collect()
    }

    /// Formats `keys` for a state's `changes`. An empty list becomes null.
    fn describe(&self, keys: &[HostKey]) -> Value {
        describe(keys, &self.hostname, self.algorithm)
    }

    /// Writes `known_hosts` with the `new` keys replacing the SSH host's keys of the same types. If
    /// `new` is empty, removes all its keys. With `hash_names`, new lines have a hashed host name.
    /// Returns the state's `changes`.
    fn replace(
        &self,
        host: &HostMut,
        new: &[HostKey],
        hash_names: bool,
    ) -> Result<Value, FunctionError> {
        self.write(host, &self.path, self.text_with(host, new, hash_names)?)?;
        Ok(json!({"old": self.describe(&self.keys()), "new": self.describe(new)}))
    }

    /// Returns the text of this `known_hosts` file with the `new` keys replacing the keys of the
    /// same types (`enc`) for `self.hostname`. If `new` is empty, all keys of that SSH host are
    /// removed. With `hash_names`, new lines have a hashed host name.
    ///
    /// `host` is the local machine, not the SSH host.
    fn text_with(
        &self,
        host: &Host,
        new: &[HostKey],
        hash_names: bool,
    ) -> Result<String, FunctionError> {
        let is_replaced = |old: HostKey| new.is_empty() || new.iter().any(|new| new.enc == old.enc);
        if self.text.contains(char::REPLACEMENT_CHARACTER) {
            return Err(cannot("edit", &self.path)(
                "the file is not valid UTF-8; convert it with iconv",
            ));
        }

        // Remove the SSH host from the lines whose key is being replaced.
        let mut text = join_lines(self.text.lines().filter_map(|line| {
            if !HostKey::parse_for_host(line, &self.hostname).is_some_and(is_replaced) {
                return Some(line.to_owned());
            }

            // Other hosts on the same line retain the key. A name that starts with `|` is hashed,
            // and is dropped.
            let (names, key) = line.trim().split_once(char::is_whitespace)?;
            let others = Vec::from_iter(
                names.split(',').filter(|name| *name != self.hostname && !name.starts_with('|')),
            );
            (!others.is_empty()).then(|| format!("{} {key}", others.join(",")))
        }));

        for HostKey { enc, key } in new {
            let name = if hash_names {
                hash_with_new_salt(host, &self.hostname, key)
            } else {
                self.hostname.clone()
            };
            text += &format!("{name} {enc} {key}\n");
        }

        Ok(text)
    }

    /// Writes `text` to `path`, as the file's user if there is one.
    fn write(&self, host: &HostMut, path: &Path, text: String) -> Result<(), FunctionError> {
        if self.user.as_ref().is_some_and(|user| host.uid(user) == Some(0)) {
            // Do not use the shell script for root, because a root shell would follow any user's
            // link.
            host.create_dirs_with(path.parent().unwrap_or(path), Permissions::mode(0o700))?;
            return host.write(path, text, 0o600);
        }

        if self.user.is_some() {
            let replace = Program::new("sh").args(["-c", REPLACE_SCRIPT, "sh"]).path_arg(
                "",
                host.path(path),
                Access::ByName,
            );
            let run = || host.execute(&replace.runas(self.user.clone()).stdin(text));

            // The user may follow a link that the minion may not, and so cannot journal.
            let Ok(file) = host.follow(path) else { return run() };
            return reversal::editing(host, &[file], run);
        }

        if let Some(dir) = path.parent() {
            host.create_dirs(dir)?;
        }
        host.write(path, text, if path == self.path { 0o644 } else { 0o600 })
    }
}

/// Checks `ssh_known_hosts.present`: the file has the given or scanned keys of the SSH host.
fn present(host: &Host, args: &Args) -> CheckResult {
    let file = KnownHosts::read(host, args)?;
    let hash_names = args.flag("hash_known_hosts", true)?;

    let stored = file.keys();
    let KnownHosts { hostname, config, .. } = &file;

    // Determine the desired keys: the given key, none if a stored key already has the fingerprint,
    // or else the scanned keys.
    let desired = match (args.non_empty_line("key")?, args.non_empty_line("fingerprint")?) {
        (Some(_), _) => {
            Ok(vec![HostKey { enc: args.word("enc", "-@.")?, key: args.word("key", "+/=")? }])
        }
        (None, Some(fingerprint)) if stored.iter().any(|key| key.has_fingerprint(&fingerprint)) => {
            Ok(Vec::new())
        }
        // An earlier state may still install `ssh-keyscan`, so a scan error only fails the apply
        // phase.
        (None, fingerprint) => scan(host, hostname, fingerprint.as_deref(), args),
    };

    if desired.as_ref().is_ok_and(|desired| desired.iter().all(|key| stored.contains(key))) {
        return CheckOutcome::in_sync(format!("{hostname} already exists in {config}"));
    }

    let changes = json!({
        "old": file.describe(&stored),
        "new": file.describe(desired.as_deref().unwrap_or_default()),
    });

    // Salt hashes a given key with `ssh-keygen -H`, which leaves the unhashed file behind as
    // `.old`. Write the same backup.
    let needs_backup = hash_names && args.non_empty("key").is_some();
    let applied_comment = format!("{hostname}'s key saved to {config}");
    CheckOutcome::needs_change(
        StateResult::new(format!("Key for {hostname} is set to be added to {config}"), changes),
        move |host| {
            let desired = desired?;
            if needs_backup {
                file.write(
                    host,
                    &file.path.with_added_extension("old"),
                    file.text_with(host, &desired, /* hash_names */ false)?,
                )?;
            }
            Ok(StateResult::new(applied_comment, file.replace(host, &desired, hash_names)?))
        },
    )
}

/// Fetches the keys of `hostname` with `ssh-keyscan`, restricted to `fingerprint` if one is given.
/// Fails if no key remains.
fn scan(
    host: &Host,
    hostname: &str,
    fingerprint: Option<&str>,
    args: &Args,
) -> Result<Vec<HostKey>, FunctionError> {
    let mut keyscan = host.tool("ssh-keyscan");
    for (name, option) in [("port", "-p"), ("enc", "-t"), ("timeout", "-T")] {
        keyscan = keyscan.args(args.non_empty_line(name)?.map(|value| format!("{option}{value}")));
    }

    let output = host.output(&keyscan.arg(args.required_text("name")?))?;
    let keys = output.lines().filter_map(|line| HostKey::parse_for_host(line, hostname));
    let keys: Vec<HostKey> = keys
        .filter(|key| fingerprint.is_none_or(|fingerprint| key.has_fingerprint(fingerprint)))
        .collect();
    if keys.is_empty() {
        return Err(FunctionError::Failed(format!(
            "{hostname} did not offer a matching SSH host key; check fingerprint, enc and port"
        )));
    }

    Ok(keys)
}

fn absent(host: &Host, args: &Args) -> CheckResult {
    let file = KnownHosts::read(host, args)?;
    let stored = file.keys();
    let KnownHosts { hostname, config, .. } = &file;
    if stored.is_empty() {
        return CheckOutcome::in_sync("Host is already absent");
    }

    let changes = json!({"old": file.describe(&stored), "new": null});
    let done = format!("Key for {hostname} removed from {config}");
    CheckOutcome::needs_change(
        StateResult::new(format!("Key for {hostname} is set to be removed from {config}"), changes),
        move |host| Ok(StateResult::new(done, file.replace(host, &[], false)?)),
    )
}

/// Maps the argument `hostname` of a function to `name`, which the states expect.
fn to_state_args(args: &Args) -> Result<Args, ArgumentError> {
    Ok(args.clone().with("name", args.required_text("hostname")?))
}

fn check_known_host(host: &Host, args: &Args) -> FunctionResult {
    let stored = KnownHosts::read(host, &to_state_args(args)?)?.keys();
    let is_current = match (args.non_empty_line("key")?, args.non_empty_line("fingerprint")?) {
        (Some(key), _) => stored.iter().any(|stored| stored.key == key),
        (None, Some(fingerprint)) => stored.iter().any(|key| key.has_fingerprint(&fingerprint)),
        (None, None) => true,
    };
    Ok(json!(if stored.is_empty() {
        "add"
    } else if is_current {
        "exists"
    } else {
        "update"
    })
    .into())
}

/// Implements `ssh.recv_known_host_entries`, which returns null if the SSH host offers no key.
fn recv_known_host_entries(host: &Host, args: &Args) -> FunctionResult {
    let args = to_state_args(args)?;
    let name = hostname(&args)?;
    let keys = match scan(host, &name, None, &args) {
        Ok(keys) => keys,
        Err(FunctionError::Failed(_)) if host.has_tool("ssh-keyscan") => Vec::new(),
        Err(error) => return Err(error),
    };

    let shown = if args.flag("hash_known_hosts", true)? {
        hash_with_new_salt(host, &name, "")
    } else {
        name
    };
    Ok(describe(&keys, &shown, ssh::fingerprint_algorithm(&args)?).into())
}

fn set_known_host(host: &HostMut, args: &Args) -> FunctionResult {
    let args = to_state_args(args)?;
    let mut changes = present(host, &args)?.apply(host)?.changes;
    if changes != json!({}) {
        changes["status"] = "updated".into();
        return Ok(changes.into());
    }

    let enc = args.non_empty_text("enc")?;
    let stored = KnownHosts::read(host, &args)?.keys().into_iter();
    let keys = stored.filter(|key| enc.as_ref().is_none_or(|enc| *enc == key.enc));
    Ok(json!({"status": "exists", "keys": Value::from_iter(keys.map(|key| key.key))}).into())
}
