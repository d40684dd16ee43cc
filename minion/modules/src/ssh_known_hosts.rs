//! The states `ssh_known_hosts.*`: keys of hosts in a user's or the host's `known_hosts`.
//!
//! **Invariants.** Of scanned keys, a fingerprint admits only the one that has it. A user's file is
//! read and written as that user, who therefore gains nothing by putting a link in its place.

use crate::host::{Permissions, cannot};
use crate::words::file_of;
use crate::{
    Access, Args, ArgumentError, Found, FunctionError, Host, HostMut, Looked, Program, State,
    StateResult, parameters,
};
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine};
use hmac::{Hmac, KeyInit, Mac};
use saltern_wire::Value;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};

pub(crate) const STATES: &[State] = &[
    State {
        name: "ssh_known_hosts.absent",
        doc: "known_hosts has no key of this host.",
        parameters: parameters!("name, user=None, config=None"),
        look: absent,
        watch: None,
    },
    State {
        name: "ssh_known_hosts.present",
        doc: "known_hosts has the given key of this host, the one with a fingerprint, \
              or those that the host shows.",
        parameters: parameters!(
            "name, user=None, fingerprint=None, key=None, port=None, enc=None, config=None, \
             hash_known_hosts=True, timeout=5, fingerprint_hash_type=None"
        ),
        look: present,
        watch: None,
    },
];

/// Replaces the file `$1` by the standard input, keeping its mode.
const REPLACE: &str = r#"set -e; umask 077; mkdir -p "${1%/*}"; set -- "$(readlink -f "$1")"
    [ ! -e "$1" ] || cp -p "$1" "$1.new~"; cat > "$1.new~"; mv -f "$1.new~" "$1""#;

/// A public key: its type, and itself in Base64.
#[derive(PartialEq)]
struct Key {
    enc: String,
    key: String,
}

impl Key {
    /// The key in a line, if the line is about `hostname`.
    fn of(line: &str, hostname: &str) -> Option<Self> {
        let [names, enc, key, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };

        let salt = names
            .strip_prefix("|1|")
            .and_then(|rest| BASE64_STANDARD.decode(rest.split('|').next()?).ok());
        let wanted = salt.map_or_else(|| hostname.into(), |salt| hashed(hostname, &salt));
        names
            .split(',')
            .any(|name| name == wanted)
            .then(|| Self { enc: enc.into(), key: key.into() })
    }

    /// In Salt's hexadecimal notation or in that of OpenSSH. The length tells the hash.
    fn has(&self, fingerprint: &str) -> bool {
        let Ok(bytes) = BASE64_STANDARD.decode(&self.key) else { return false };
        let sha256 = Sha256::digest(&bytes);
        let digits = fingerprint.replace(':', "").to_lowercase();
        fingerprint.trim_start_matches("SHA256:") == BASE64_STANDARD_NO_PAD.encode(sha256)
            || [hex::encode(sha256), hex::encode(md5::Md5::digest(&bytes))].contains(&digits)
    }
}

/// A name as `HashKnownHosts` writes it.
fn hashed(hostname: &str, salt: &[u8]) -> String {
    let mac = Hmac::<sha1::Sha1>::new_from_slice(salt)
        .expect("HMAC takes any length")
        .chain_update(hostname);
    format!(
        "|1|{}|{}",
        BASE64_STANDARD.encode(salt),
        BASE64_STANDARD.encode(mac.finalize().into_bytes())
    )
}

/// A `known_hosts` file, and the host that a state is about.
struct KnownHosts {
    user: Option<String>,
    config: String,
    path: PathBuf,
    text: String,
    hostname: String,
}

impl KnownHosts {
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let name = args.word("name", "._-:[]")?.to_lowercase();
        let user = args.filled_line("user")?;
        let port = args.integer::<u16>("port")?.filter(|port| *port != 22);
        let hostname = port.map_or_else(|| name.clone(), |port| format!("[{name}]:{port}"));
        let default = if user.is_some() { ".ssh/known_hosts" } else { "/etc/ssh/ssh_known_hosts" };
        let config = args.filled_line("config")?.unwrap_or(default.into());
        let home = user.as_ref().and_then(|user| host.home(user));
        let path = Path::new(home.as_deref().unwrap_or_default()).join(&config);
        host.check_parents(&path)?;

        let text = match &user {
            None if path.is_relative() => {
                return Err(ArgumentError(format!(
                    "without a user, config has to be absolute, not {config}"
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

        Ok(Self { user, config, path, text, hostname })
    }

    fn keys(&self) -> Vec<Key> {
        self.text.lines().filter_map(|line| Key::of(line, &self.hostname)).collect()
    }

    fn describe(&self, keys: &[Key]) -> Value {
        let describe =
            |Key { enc, key }: &Key| json!({"hostname": self.hostname, "enc": enc, "key": key});
        if keys.is_empty() { Value::Null } else { keys.iter().map(describe).collect() }
    }

    /// Puts `new` in the place of the host's keys of the same types; without new ones, removes all.
    fn replace(&self, host: &HostMut, new: &[Key], hashes: bool) -> Result<Value, FunctionError> {
        self.write(host, &self.path, self.text_with(host, new, hashes)?)?;
        Ok(json!({"old": self.describe(&self.keys()), "new": self.describe(new)}))
    }

    fn text_with(&self, host: &Host, new: &[Key], hashes: bool) -> Result<String, FunctionError> {
        let goes = |old: Key| new.is_empty() || new.iter().any(|new| new.enc == old.enc);
        if self.text.contains(char::REPLACEMENT_CHARACTER) {
            return Err(cannot("edit", &self.path)("it is no UTF-8; convert it with iconv"));
        }

        let mut text = file_of(self.text.lines().filter_map(|line| {
            if !Key::of(line, &self.hostname).is_some_and(goes) {
                return Some(line.to_owned());
            }

            // Other hosts of the line keep their key.
            let (names, key) = line.trim().split_once(char::is_whitespace)?;
            let others = Vec::from_iter(
                names.split(',').filter(|name| *name != self.hostname && !name.starts_with('|')),
            );
            (!others.is_empty()).then(|| format!("{} {key}", others.join(",")))
        }));

        for Key { enc, key } in new {
            // A salt has to be unique, not secret.
            let salt = blake3::hash(
                format!("{} {} {key}", host.context.id, host.context.clock.wall_unix_micros())
                    .as_bytes(),
            );
            let name = if hashes {
                hashed(&self.hostname, &salt.as_bytes()[..20])
            } else {
                self.hostname.clone()
            };
            text += &format!("{name} {enc} {key}\n");
        }

        Ok(text)
    }

    fn write(&self, host: &HostMut, path: &Path, text: String) -> Result<(), FunctionError> {
        if self.user.as_ref().is_some_and(|user| host.uid(user) == Some(0)) {
            // A shell that runs as root would follow any user's link.
            host.create_dirs_with(path.parent().unwrap_or(path), Permissions::mode(0o700))?;
            return host.write(path, text, 0o600);
        }

        if self.user.is_some() {
            let replace = Program::new("sh").args(["-c", REPLACE, "sh"]).path_arg(
                "",
                host.path(path),
                Access::ByName,
            );
            return host.execute(&replace.runas(self.user.clone()).stdin(text));
        }

        path.parent().map(|dir| host.create_dirs(dir)).transpose()?;
        host.write(path, text, if path == self.path { 0o644 } else { 0o600 })
    }
}

fn present(host: &Host, args: &Args) -> Looked {
    let file = KnownHosts::read(host, args)?;
    let hashes = args.flag("hash_known_hosts", true)?;

    let stored = file.keys();
    let KnownHosts { hostname, config, .. } = &file;
    let wanted = match (args.filled_line("key")?, args.filled_line("fingerprint")?) {
        (Some(_), _) => {
            Ok(vec![Key { enc: args.word("enc", "-@.")?, key: args.word("key", "+/=")? }])
        }
        (None, Some(fingerprint)) if stored.iter().any(|key| key.has(&fingerprint)) => {
            Ok(Vec::new())
        }
        // An earlier state may still bring ssh-keyscan: a failure is the act's.
        (None, fingerprint) => scan(host, hostname, fingerprint.as_deref(), args),
    };

    if wanted.as_ref().is_ok_and(|wanted| wanted.iter().all(|key| stored.contains(key))) {
        return Found::as_wanted(format!("{hostname} already exists in {config}"));
    }

    let changes = json!({"old": file.describe(&stored), "new": file.describe(wanted.as_deref().unwrap_or_default())});

    // Salt hashes a given key with `ssh-keygen -H`, which keeps the file as it was before that.
    let keeps_plain = hashes && args.filled("key").is_some();
    let done = format!("{hostname}'s key saved to {config}");
    Found::differs(
        StateResult::new(format!("Key for {hostname} is set to be added to {config}"), changes),
        move |host| {
            let wanted = wanted?;
            if keeps_plain {
                file.write(
                    host,
                    &file.path.with_added_extension("old"),
                    file.text_with(host, &wanted, false)?,
                )?;
            }
            Ok(StateResult::new(done, file.replace(host, &wanted, hashes)?))
        },
    )
}

fn scan(
    host: &Host,
    hostname: &str,
    fingerprint: Option<&str>,
    args: &Args,
) -> Result<Vec<Key>, FunctionError> {
    let mut keyscan = host.tool("ssh-keyscan");
    for (name, option) in [("port", "-p"), ("enc", "-t"), ("timeout", "-T")] {
        keyscan = keyscan.args(args.filled_line(name)?.map(|value| format!("{option}{value}")));
    }

    let shown = host.output(&keyscan.arg(args.required_text("name")?))?;
    let keys = shown.lines().filter_map(|line| Key::of(line, hostname));
    let keys: Vec<Key> =
        keys.filter(|key| fingerprint.is_none_or(|fingerprint| key.has(fingerprint))).collect();
    if keys.is_empty() {
        return Err(FunctionError::Failed(format!(
            "{hostname} shows no such key: check fingerprint and enc"
        )));
    }

    Ok(keys)
}

fn absent(host: &Host, args: &Args) -> Looked {
    let file = KnownHosts::read(host, args)?;
    let stored = file.keys();
    let KnownHosts { hostname, config, .. } = &file;
    if stored.is_empty() {
        return Found::as_wanted("Host is already absent");
    }

    let changes = json!({"old": file.describe(&stored), "new": null});
    let done = format!("Key for {hostname} removed from {config}");
    Found::differs(
        StateResult::new(format!("Key for {hostname} is set to be removed from {config}"), changes),
        move |host| Ok(StateResult::new(done, file.replace(host, &[], false)?)),
    )
}
