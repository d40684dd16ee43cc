//! The `ssh_auth.*` states and the `ssh.*` functions that manage the keys in a user's
//! `authorized_keys`.
//!
//! **Invariant.** Lines that a state does not manage are preserved byte for byte.

use crate::host::{Permissions, cannot};
use crate::validate::{checked_line, checked_word};
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError, FunctionOutput,
    FunctionResult, Host, HostMut, StateFunction, parameters, ssh,
};
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The maximum size of an `authorized_keys` file, in bytes. A limit is needed because an
/// unprivileged user controls the file's size.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The prefixes of the names of OpenSSH's key types.
const KEY_TYPE_PREFIXES: [&str; 4] = ["ssh-", "ecdsa-", "sk-", "rsa-sha2-"];

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new(
        "ssh_auth.absent",
        parameters!(
            "name, user, enc='ssh-rsa', comment='', source='', options=None, \
             config='.ssh/authorized_keys', fingerprint_hash_type=None"
        ),
        |host, args| {
            let keys = requested_keys(host, args, "name")?;
            check_keys(host, args, &[], |stored| keys.iter().any(|key| key.key == stored.key))
        },
    ),
    StateFunction::new(
        "ssh_auth.manage",
        parameters!(
            "name, ssh_keys, user, enc='ssh-rsa', comment='', source='', options=None, \
             config='.ssh/authorized_keys', fingerprint_hash_type=None, **kwargs"
        ),
        manage,
    ),
    StateFunction::new(
        "ssh_auth.present",
        parameters!(
            "name, user, enc='ssh-rsa', comment='', source='', options=None, \
             config='.ssh/authorized_keys', fingerprint_hash_type=None, **kwargs"
        ),
        |host, args| check_keys(host, args, &requested_keys(host, args, "name")?, |_| false),
    ),
];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("ssh.auth_keys", auth_keys),
    Function::reads("ssh.check_key", |host, args| {
        let key = AuthorizedKey::from_argument(&args.required_text("key")?, args)?;
        Ok(json!(status(&key, &stored_keys(host, args, &args.required_text("user")?)?)).into())
    }),
    Function::reads("ssh.check_key_file", |host, args| {
        let stored = stored_keys(host, args, &args.required_text("user")?)?;
        let keys = requested_keys(host, args, "key")?;
        Ok(Value::from_iter(keys.iter().map(|key| (key.key.clone(), status(key, &stored)))).into())
    }),
    Function::writes("ssh.rm_auth_key", remove_keys),
    Function::writes("ssh.rm_auth_key_from_file", remove_keys),
    Function::writes("ssh.set_auth_key", set_keys),
    Function::writes("ssh.set_auth_key_from_file", set_keys),
];

/// Returns the keys in the file of `user`. There are none if the user or the file does not exist.
fn stored_keys(host: &Host, args: &Args, user: &str) -> Result<Vec<AuthorizedKey>, FunctionError> {
    let Some(file) = KeyFile::for_user(host, args, user)? else { return Ok(Vec::new()) };
    Ok(String::from_utf8_lossy(&file.read(host)?)
        .lines()
        .filter_map(AuthorizedKey::parse)
        .collect())
}

/// Returns Salt's word for what `key` needs, given the `stored` keys.
fn status(key: &AuthorizedKey, stored: &[AuthorizedKey]) -> &'static str {
    match stored.iter().rfind(|stored| stored.key == key.key) {
        None => "add",
        Some(stored) if stored == key => "exists",
        Some(_) => "update",
    }
}

/// Implements `ssh.auth_keys`. The keys are grouped by user, unless the call names a single user.
fn auth_keys(host: &Host, args: &Args) -> FunctionResult {
    let algorithm = ssh::fingerprint_algorithm(args)?;
    let describe = |stored: AuthorizedKey| {
        let fingerprint = ssh::fingerprint(&stored.key, algorithm)?;
        let options: Vec<&str> = stored.options.split_terminator(',').collect();
        let fields = json!({
            "enc": stored.enc,
            "comment": stored.comment,
            "options": options,
            "fingerprint": fingerprint,
        });
        Some((stored.key.clone(), fields))
    };
    let keys_of = |user: &str| {
        stored_keys(host, args, user)
            .map(|keys| Value::from_iter(keys.into_iter().filter_map(describe)))
    };

    if let Some(user) = args.non_empty("user").and_then(Value::as_str) {
        return Ok(keys_of(user)?.into());
    }

    let mut by_user = json!({});
    for user in ssh::users(host, args)? {
        if KeyFile::for_user(host, args, &user)?.is_some_and(|file| host.is_file(&file.path)) {
            by_user[&user] = keys_of(&user)?;
        }
    }
    Ok(by_user.into())
}

/// Implements `ssh.set_auth_key` and `ssh.set_auth_key_from_file`. As in Salt, a missing user or an
/// invalid key gives a word and no error, but the job fails.
fn set_keys(host: &HostMut, args: &Args) -> FunctionResult {
    let refuse = |word: &str| Ok(FunctionOutput { value: json!(word), retcode: 1 });

    let user = args.required_text("user")?;
    match args.text("key")? {
        Some(key) if key.split_whitespace().count() > 1 => return refuse("invalid"),
        _ if host.home(&user).is_none() => return refuse("fail"),
        Some(key) if BASE64_STANDARD.decode(&key).is_err() => return refuse("Invalid public key"),
        Some(_) | None => {}
    }

    let keys = requested_keys(host, args, "key")?;
    let changes = check_keys(host, args, &keys, |_| false)?.apply(host)?.changes;
    let has =
        |change: &str| changes.as_object().is_some_and(|all| all.values().any(|one| one == change));
    Ok(json!(if has("Updated") {
        "replace"
    } else if has("New") {
        "new"
    } else {
        "no change"
    })
    .into())
}

/// Implements `ssh.rm_auth_key` and `ssh.rm_auth_key_from_file`.
fn remove_keys(host: &HostMut, args: &Args) -> FunctionResult {
    let keys = requested_keys(host, args, "key")?;
    let outcome =
        check_keys(host, args, &[], |stored| keys.iter().any(|key| key.key == stored.key))?;
    let was_absent = outcome.apply(host)?.changes == json!({});
    Ok(json!(if was_absent { "Key not present" } else { "Key removed" }).into())
}

/// Checks `ssh_auth.manage`: the file has the keys in `ssh_keys` and no others.
///
/// A null `ssh_keys` is rejected instead of removing every key, because a template loop over
/// missing pillar data produces null.
fn manage(host: &Host, args: &Args) -> CheckResult {
    if args.get("ssh_keys").is_none() {
        return Err(ArgumentError(
            "ssh_keys has no value; list the keys, or use [] to remove all keys".into(),
        )
        .into());
    }

    let listed = args.texts("ssh_keys")?.join(" ");
    let should_remove =
        |stored: &AuthorizedKey| listed.split_whitespace().all(|word| word != stored.key);
    check_keys(host, args, &requested_keys(host, args, "ssh_keys")?, should_remove)
}

/// A parsed line of `authorized_keys`.
#[derive(PartialEq)]
struct AuthorizedKey {
    options: String,
    /// The key type, such as `ssh-ed25519`.
    enc: String,
    /// The public key in Base64.
    key: String,
    comment: String,
}

impl AuthorizedKey {
    /// Parses a line of `authorized_keys`. Returns `None` for a comment or any other line without a
    /// key.
    fn parse(line: &str) -> Option<Self> {
        let is_type = |text: &str| KEY_TYPE_PREFIXES.iter().any(|start| text.starts_with(start));
        let line = Some(line.trim()).filter(|line| !line.starts_with('#'))?;
        let (options, rest) = if is_type(line) { ("", line) } else { first_field(line) };
        let (enc, rest) = first_field(rest);
        let (key, comment) = first_field(rest);
        let [options, enc, key, comment] = [options, enc, key, comment].map(String::from);
        (is_type(&enc) && !key.is_empty()).then_some(Self { options, enc, key, comment })
    }

    /// Parses a key from a state's arguments. `text` is a complete `authorized_keys` line or just
    /// the Base64 key. The arguments `enc`, `options` and `comment` supply the missing parts.
    fn from_argument(text: &str, args: &Args) -> Result<Self, ArgumentError> {
        let text = checked_line("a key", text.trim())?;
        let enc = match args.non_empty_text("enc")?.as_deref() {
            None | Some("r" | "rsa") => "ssh-rsa".into(),
            Some("d" | "dsa" | "dss") => "ssh-dss".into(),
            Some("e" | "ecdsa") => "ecdsa-sha2-nistp256".into(),
            Some("ed25519") => "ssh-ed25519".into(),
            Some(other) => checked_word("enc", other, "-@.")?,
        };

        let unknown = || {
            ArgumentError(format!(
                "cannot parse the SSH key with the type {enc}; specify a key in \
                 Base64, and set enc to a key type such as ssh-ed25519"
            ))
        };
        let mut key = Self::parse(&text)
            .or_else(|| Self::parse(&format!("{enc} {text}")))
            .ok_or_else(unknown)?;

        // For keys from a `source` file, `options` overrides their own options and `comment` is not
        // used.
        let has_source = args.non_empty("source").is_some();
        if args.non_empty("options").is_some() && (key.options.is_empty() || has_source) {
            key.options = checked_line("options", &args.texts("options")?.join(","))?;
        }
        if key.comment.is_empty() && !has_source {
            key.comment = args.non_empty_line("comment")?.unwrap_or_default().trim().into();
        }

        Ok(key)
    }

    /// Formats the key as a line of `authorized_keys`. Fails if the key is not Base64, or if the
    /// line would not parse back to the same key.
    fn to_line(&self) -> Result<Vec<u8>, ArgumentError> {
        let Self { options, enc, key, comment } = self;
        let line = format!("{options} {enc} {key} {comment}\n");
        if BASE64_STANDARD.decode(key).is_err() || Self::parse(&line).as_ref() != Some(self) {
            return Err(ArgumentError(
                "invalid SSH public key; check that the key is complete Base64, and that options \
                 with spaces are quoted"
                    .into(),
            ));
        }
        Ok(line.trim_start().into())
    }
}

/// Splits `text` into its first field and the rest. Like sshd, splits at the first space or tab
/// outside double quotes.
fn first_field(text: &str) -> (&str, &str) {
    let mut is_quoted = false;
    let mut previous = ' ';
    for (at, character) in text.char_indices() {
        is_quoted ^= character == '"' && previous != '\\';
        if !is_quoted && matches!(character, ' ' | '\t') {
            return (&text[..at], text[at..].trim_start());
        }
        previous = character;
    }
    (text, "")
}

/// Returns the SSH keys that a state specifies: those in the file `source` if that is set, and
/// otherwise those in the state argument called `argument`.
fn requested_keys(
    host: &Host,
    args: &Args,
    argument: &str,
) -> Result<Vec<AuthorizedKey>, FunctionError> {
    let mut lines = args.texts(argument)?;
    if let Some(source) = args.non_empty_line("source")? {
        let text =
            String::from_utf8_lossy(&host.fetch(&source, args.saltenv())?.bytes()?).into_owned();
        lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .map(Into::into)
            .collect();

        if lines.is_empty() {
            return Err(FunctionError::Failed(format!(
                "No keys detected in {}",
                crate::host::without_password(&source)
            )));
        }
    }

    lines.iter().map(|line| Ok(AuthorizedKey::from_argument(line, args)?)).collect()
}

/// Checks that the user's `authorized_keys` contains all `desired` keys, and no other key for which
/// `should_remove` returns true.
fn check_keys(
    host: &Host,
    args: &Args,
    desired: &[AuthorizedKey],
    should_remove: impl Fn(&AuthorizedKey) -> bool,
) -> CheckResult {
    let user = args.required_text("user")?;
    let Some(file) = KeyFile::for_user(host, args, &user)? else {
        let comment = format!("User {user} does not exist");
        return if desired.is_empty() {
            CheckOutcome::in_sync(comment)
        } else {
            CheckOutcome::missing_prerequisite(comment)
        };
    };

    // Copy the file line by line, updating or dropping the keys that need it.
    let mut new_content = Vec::new();
    let mut changes = Map::new();
    let mut seen = Vec::new();
    for line in file.read(host)?.split_inclusive(|byte| *byte == b'\n') {
        let Some(stored) = AuthorizedKey::parse(&String::from_utf8_lossy(line)) else {
            new_content.extend(line);
            continue;
        };

        match desired.iter().find(|key| key.key == stored.key) {
            // The key is wanted, but its other fields, such as its options or comment, differ.
            Some(key) if *key != stored => {
                new_content.extend(key.to_line()?);
                changes.insert(key.key.clone(), "Updated".into());
            }
            None if should_remove(&stored) => {
                changes.insert(stored.key.clone(), "Removed".into());
            }
            _ => new_content.extend(line),
        }
        seen.push(stored.key);
    }

    // Append each key that the file lacks, once, starting on a new line.
    if new_content.last().is_some_and(|last| *last != b'\n') {
        new_content.push(b'\n');
    }
    for key in desired.iter().filter(|key| !seen.contains(&key.key)) {
        if changes.insert(key.key.clone(), "New".into()).is_none() {
            new_content.extend(key.to_line()?);
        }
    }

    let subject = format!("File {}", file.path.display());
    if changes.is_empty() {
        return CheckOutcome::in_sync(format!("{subject} is in correct state"));
    }

    CheckOutcome::known_change(&subject, "updated", changes.into(), move |host| {
        file.write(host, &new_content)
    })
}

/// The location and owner of a user's `authorized_keys` file.
struct KeyFile {
    home: PathBuf,
    path: PathBuf,
    owner: Permissions,
}

impl KeyFile {
    /// Locates the file of `user` from the argument `config`, expanding `%u`, `%h` and `%%` as in
    /// sshd_config(5). Returns `None` if there is no such user.
    fn for_user(host: &Host, args: &Args, user: &str) -> Result<Option<Self>, FunctionError> {
        let Some(home) = host.home(user) else { return Ok(None) };
        let config = args.non_empty_line("config")?.unwrap_or(".ssh/authorized_keys".into());
        let parts: Vec<String> =
            config.split("%%").map(|part| part.replace("%u", user).replace("%h", &home)).collect();
        let path = host.follow(Path::new(&home).join(parts.join("%")))?;
        let owner = Permissions { uid: host.uid(user), gid: host.primary_gid(user), mode: None };
        Ok(Some(Self { home: host.resolve(home), path, owner }))
    }

    /// Returns the file's content, which is empty if the file does not exist.
    fn read(&self, host: &Host) -> Result<Vec<u8>, FunctionError> {
        let Some(file) = host.open(&self.path)? else { return Ok(Vec::new()) };
        let mut bytes = Vec::new();

        file.take(FILE_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
            .map_err(cannot("read", &self.path))?;

        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(cannot("read", &self.path)(format!(
                "the file exceeds the limit of {} MiB",
                FILE_BYTES_MAX >> 20
            )));
        }
        Ok(bytes)
    }

    /// Replaces the file's content. An existing file retains its permissions. A new file and its
    /// directory are private to the user. Fails if the file belongs in a home directory that does
    /// not exist.
    fn write(&self, host: &HostMut, mut content: &[u8]) -> Result<(), FunctionError> {
        if self.path.starts_with(&self.home) && !host.is_dir(&self.home) {
            return Err(FunctionError::Failed(format!(
                "Home directory {} not found; create it first, for example with user.present",
                self.home.display()
            )));
        }

        if host.symlink_metadata(&self.path)?.is_some() {
            return host.replace(&self.path, &mut content, Permissions::default());
        }

        let dir = self.path.parent().unwrap_or(&self.home);
        host.create_dirs(dir.parent().unwrap_or(dir))?;
        host.create_dirs_with(dir, Permissions::mode(0o700).or(self.owner))?;
        host.replace(&self.path, &mut content, Permissions::mode(0o600).or(self.owner))?;
        if host.has_tool("restorecon") {
            let label = host.tool("restorecon").args([dir, &self.path].map(Path::to_string_lossy));
            let run = || host.reversibly(&[], || host.run(&label));
            host.change_attributes_at("label", dir, |_| Ok(run()))??;
        }

        Ok(())
    }
}
