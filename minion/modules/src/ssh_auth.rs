//! The states `ssh_auth.*`: the keys in a user's `authorized_keys`.
//!
//! **Invariant.** Other lines keep their bytes.

use crate::host::{Permissions, cannot};
use crate::words::{line, word};
use crate::{Args, ArgumentError, Found, FunctionError, Host, HostMut, Looked, State, parameters};
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_wire::Map;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Bytes of a file of keys. Its user decides about its size.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// How the names of OpenSSH's types of keys begin.
const TYPES: [&str; 4] = ["ssh-", "ecdsa-", "sk-", "rsa-sha2-"];

pub(crate) const STATES: &[State] = &[
    State::new(
        "ssh_auth.absent",
        "A user's authorized_keys lacks this key, or those of a source.",
        parameters!(
            "name, user, enc='ssh-rsa', comment='', source='', options=None, \
             config='.ssh/authorized_keys', fingerprint_hash_type=None"
        ),
        |host, args| {
            let keys = named_keys(host, args, "name")?;
            look(host, args, &[], |stored| keys.iter().any(|key| key.key == stored.key))
        },
    ),
    State::new(
        "ssh_auth.manage",
        "A user's authorized_keys has these keys and no other.",
        parameters!(
            "name, ssh_keys, user, enc='ssh-rsa', comment='', source='', options=None, \
             config='.ssh/authorized_keys', fingerprint_hash_type=None, **kwargs"
        ),
        manage,
    ),
    State::new(
        "ssh_auth.present",
        "A user's authorized_keys has this key, or those of a source.",
        parameters!(
            "name, user, enc='ssh-rsa', comment='', source='', options=None, \
             config='.ssh/authorized_keys', fingerprint_hash_type=None, **kwargs"
        ),
        |host, args| look(host, args, &named_keys(host, args, "name")?, |_| false),
    ),
];

/// Null, which a loop over a missing pillar leaves, is not the wish to remove every key.
fn manage(host: &Host, args: &Args) -> Looked {
    if args.get("ssh_keys").is_none() {
        return Err(
            ArgumentError("ssh_keys has no value: write [] to remove every key".into()).into()
        );
    }

    let listed = args.texts("ssh_keys")?.join(" ");
    let goes = |stored: &Key| listed.split_whitespace().all(|word| word != stored.key);
    look(host, args, &named_keys(host, args, "ssh_keys")?, goes)
}

/// A line of `authorized_keys`.
#[derive(PartialEq)]
struct Key {
    options: String,
    enc: String,
    key: String,
    comment: String,
}

impl Key {
    fn parse(line: &str) -> Option<Self> {
        let is_type = |text: &str| TYPES.iter().any(|start| text.starts_with(start));
        let line = Some(line.trim()).filter(|line| !line.starts_with('#'))?;
        let (options, rest) = if is_type(line) { ("", line) } else { first_field(line) };
        let (enc, rest) = first_field(rest);
        let (key, comment) = first_field(rest);
        let [options, enc, key, comment] = [options, enc, key, comment].map(String::from);
        (is_type(&enc) && !key.is_empty()).then_some(Self { options, enc, key, comment })
    }

    /// A whole line, or a key alone. The arguments give what it leaves out.
    fn given(text: &str, args: &Args) -> Result<Self, ArgumentError> {
        let text = line("a key", text.trim())?;
        let enc = match args.filled_text("enc")?.as_deref() {
            None | Some("r" | "rsa") => "ssh-rsa".into(),
            Some("d" | "dsa" | "dss") => "ssh-dss".into(),
            Some("e" | "ecdsa") => "ecdsa-sha2-nistp256".into(),
            Some("ed25519") => "ssh-ed25519".into(),
            Some(other) => word("enc", other, "-@.")?,
        };

        let unknown = || ArgumentError(format!("enc {enc} is no type of key, as ssh-ed25519 is"));
        let mut key = Self::parse(&text)
            .or_else(|| Self::parse(&format!("{enc} {text}")))
            .ok_or_else(unknown)?;
        let has_source = args.filled("source").is_some();
        if args.filled("options").is_some() && (key.options.is_empty() || has_source) {
            key.options = line("options", &args.texts("options")?.join(","))?;
        }
        if key.comment.is_empty() && !has_source {
            key.comment = args.filled_line("comment")?.unwrap_or_default().trim().into();
        }

        Ok(key)
    }

    fn line(&self) -> Result<Vec<u8>, ArgumentError> {
        let Self { options, enc, key, comment } = self;
        let line = format!("{options} {enc} {key} {comment}\n");
        if BASE64_STANDARD.decode(key).is_err() || Self::parse(&line).as_ref() != Some(self) {
            return Err(ArgumentError(
                "the name is no public key in Base64, or its options lack quotes".into(),
            ));
        }
        Ok(line.trim_start().into())
    }
}

/// Splits at the first white space outside of double quotes, as sshd does.
fn first_field(text: &str) -> (&str, &str) {
    let mut is_quoted = false;
    let mut previous = ' ';
    for (at, letter) in text.char_indices() {
        is_quoted ^= letter == '"' && previous != '\\';
        if !is_quoted && matches!(letter, ' ' | '\t') {
            return (&text[..at], text[at..].trim_start());
        }
        previous = letter;
    }
    (text, "")
}

/// The keys of `source`, or else of `argument`.
fn named_keys(host: &Host, args: &Args, argument: &str) -> Result<Vec<Key>, FunctionError> {
    let mut lines = args.texts(argument)?;
    if let Some(source) = args.filled_line("source")? {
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

    lines.iter().map(|line| Ok(Key::given(line, args)?)).collect()
}

/// The file is to have the `wanted` keys, and of the others none that `goes`.
fn look(host: &Host, args: &Args, wanted: &[Key], goes: impl Fn(&Key) -> bool) -> Looked {
    let user = args.required_text("user")?;
    let Some(file) = KeyFile::of(host, args, &user)? else {
        let comment = format!("User {user} does not exist");
        return if wanted.is_empty() { Found::as_wanted(comment) } else { Found::lacking(comment) };
    };

    let (mut new, mut changes, mut seen) = (Vec::new(), Map::new(), Vec::new());
    for line in file.read(host)?.split_inclusive(|byte| *byte == b'\n') {
        let Some(stored) = Key::parse(&String::from_utf8_lossy(line)) else {
            new.extend(line);
            continue;
        };

        match wanted.iter().find(|key| key.key == stored.key) {
            Some(key) if *key != stored => {
                new.extend(key.line()?);
                changes.insert(key.key.clone(), "Updated".into());
            }
            None if goes(&stored) => drop(changes.insert(stored.key.clone(), "Removed".into())),
            _ => new.extend(line),
        }
        seen.push(stored.key);
    }

    new.extend(new.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
    for key in wanted.iter().filter(|key| !seen.contains(&key.key)) {
        if changes.insert(key.key.clone(), "New".into()).is_none() {
            new.extend(key.line()?);
        }
    }

    let subject = format!("File {}", file.path.display());
    if changes.is_empty() {
        return Found::as_wanted(format!("{subject} is in correct state"));
    }

    Found::to_be(&subject, "updated", changes.into(), move |host| file.write(host, &new))
}

struct KeyFile {
    home: PathBuf,
    path: PathBuf,
    owner: Permissions,
}

impl KeyFile {
    /// `config`, with `%u`, `%h` and `%%` as in sshd_config(5). `None` if there is no such user.
    fn of(host: &Host, args: &Args, user: &str) -> Result<Option<Self>, FunctionError> {
        let Some(home) = host.home(user) else { return Ok(None) };
        let config = args.filled_line("config")?.unwrap_or(".ssh/authorized_keys".into());
        let parts: Vec<String> =
            config.split("%%").map(|part| part.replace("%u", user).replace("%h", &home)).collect();
        let path = host.follow(Path::new(&home).join(parts.join("%")))?;
        let owner = Permissions { uid: host.uid(user), gid: host.primary_gid(user), mode: None };
        Ok(Some(Self { home: host.resolve(home), path, owner }))
    }

    fn read(&self, host: &Host) -> Result<Vec<u8>, FunctionError> {
        let (Some(file), mut bytes) = (host.open(&self.path)?, Vec::new()) else {
            return Ok(Vec::new());
        };

        file.take(FILE_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
            .map_err(cannot("read", &self.path))?;

        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(cannot("read", &self.path)(format!(
                "it is larger than {} MiB",
                FILE_BYTES_MAX >> 20
            )));
        }
        Ok(bytes)
    }

    fn write(&self, host: &HostMut, mut content: &[u8]) -> Result<(), FunctionError> {
        if self.path.starts_with(&self.home) && !host.is_dir(&self.home) {
            return Err(FunctionError::Failed(format!(
                "The home directory {} is not there: make it first",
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
            host.run(&host.tool("restorecon").args([dir, &self.path].map(Path::to_string_lossy)))?;
        }

        Ok(())
    }
}
