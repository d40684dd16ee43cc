//! The program `git`, as one user and with one set of credentials.
//!
//! **Invariants.** It never asks for anything. A password stands in its environment only, is
//! offered to the one server that it is meant for, and is not written into the repository.

use crate::file::absolute;
use crate::host::{Permissions, cannot};
use crate::{Access, Args, ArgumentError, FunctionError, Host, HostMut, Program};
use std::collections::BTreeMap;
use tempfile::{NamedTempFile, TempPath};

const CREDENTIAL_HELPER: &str =
    r#"!f() { printf 'username=%s\npassword=%s\n' "$HTTPS_USER" "$HTTPS_PASS"; }; f"#;

/// Object ids by the name of their ref.
pub(super) type Refs = BTreeMap<String, String>;

/// `git` for one repository, which need not exist yet.
pub(super) struct Git {
    program: Program,
    /// Where the repository lies on this machine.
    pub(super) dir: String,
    /// Copies of the SSH keys that came from the state tree.
    _keys: Vec<TempPath>,
}

impl Git {
    /// Reads `user`, `identity`, and `https_user` and `https_pass` for the server of `url`.
    pub(super) fn new(
        host: &Host,
        args: &Args,
        dir: &str,
        url: &str,
    ) -> Result<Self, FunctionError> {
        let program = Program::new("git")
            .args(["-c", "core.fsmonitor=false"])
            .runas(args.filled_text("user")?);
        let mut program = program
            .env("GIT_TERMINAL_PROMPT", "0")
            .env("GIT_OPTIONAL_LOCKS", "0")
            .env("GIT_EDITOR", "true");

        if let Some(user) = args.filled_text("https_user")? {
            let server = url.strip_prefix("https://").and_then(|rest| rest.split('/').next());
            let server = server.ok_or_else(|| {
                ArgumentError("https_user needs a URL that begins with https://".into())
            })?;
            let helper = format!("credential.https://{server}.helper={CREDENTIAL_HELPER}");
            program =
                program.args(["-c", "credential.helper=", "-c", &helper]).env("HTTPS_USER", user);
            program = program.env("HTTPS_PASS", args.text("https_pass")?.unwrap_or_default());
        }

        let mut keys = Vec::new();
        let mut ssh = String::from("ssh -o BatchMode=yes -o IdentitiesOnly=yes");
        for (number, identity) in args.texts("identity")?.into_iter().enumerate() {
            let path = if identity.starts_with("salt://") {
                keys.push(private_copy(host, args, &identity)?);
                keys[keys.len() - 1].to_path_buf()
            } else {
                host.path(absolute(host, &Args::default().with("identity", identity), "identity")?)
            };

            program = program.uses([&path], Access::ByName);
            ssh += &format!(" -i \"$IDENTITY_{number}\"");
            program = program
                .env(format!("IDENTITY_{number}"), path.to_string_lossy())
                .env("GIT_SSH_COMMAND", &ssh);
        }

        // git turns its paths into absolute ones and opens them by name, so pinning them would not
        // help.
        let dir = host.followed(dir.as_ref());
        let local_remote =
            Some(url.trim_start_matches("file://")).filter(|path| path.starts_with('/'));
        program =
            program.uses([dir.join(".git")], Access::ByName).uses(local_remote, Access::ByName);
        Ok(Self { program, dir: dir.display().to_string(), _keys: keys })
    }

    /// The same, but it never takes a repository above its directory for its own.
    pub(super) fn confined(self) -> Self {
        let above = self.dir.rsplit_once('/').unwrap_or_default().0;
        Self { program: self.program.env("GIT_CEILING_DIRECTORIES", format!("{above}/")), ..self }
    }

    /// A command that needs no repository.
    pub(super) fn anywhere(&self, words: &[&str]) -> Program {
        self.program.clone().args(words.iter().copied())
    }

    /// A command in the repository.
    pub(super) fn command(&self, words: &[&str]) -> Program {
        self.anywhere(&[&["-C", &self.dir], words].concat())
    }

    pub(super) fn read(&self, host: &Host, words: &[&str]) -> Result<String, FunctionError> {
        host.query(&self.command(words))?.checked()
    }

    /// The answer to a question to which the exit code 1 means "no" or "none".
    pub(super) fn ask(&self, host: &Host, words: &[&str]) -> Result<Option<String>, FunctionError> {
        let ran = host.query(&self.command(words))?;
        if ran.retcode == 1 && ran.stderr.is_empty() { Ok(None) } else { ran.checked().map(Some) }
    }

    pub(super) fn run(&self, host: &HostMut, words: &[&str]) -> Result<(), FunctionError> {
        host.run(&self.command(words))?.checked().map(drop)
    }

    /// The commit that a name stands for, if the repository has it.
    pub(super) fn commit(&self, host: &Host, name: &str) -> Result<Option<String>, FunctionError> {
        self.ask(host, &["rev-parse", "--quiet", "--verify", &format!("{name}^{{commit}}")])
    }

    /// The branch that is checked out; none if HEAD is detached.
    pub(super) fn branch(&self, host: &Host) -> Result<Option<String>, FunctionError> {
        Ok(Some(self.read(host, &["branch", "--show-current"])?)
            .filter(|branch| !branch.is_empty()))
    }
}

/// Reads the output of `ls-remote` or `show-ref`.
pub(super) fn refs(output: &str) -> Refs {
    output
        .lines()
        .filter_map(|line| line.split_once(['\t', ' ']))
        .map(|(id, name)| (name.into(), id.into()))
        .collect()
}

/// An argument that git must not take for an option.
pub(super) fn word(args: &Args, argument: &str) -> Result<Option<String>, ArgumentError> {
    match args.filled_text(argument)? {
        Some(word) if word.starts_with('-') => Err(ArgumentError(format!(
            "{argument} {word:?} would be an option of git: leave out the dash"
        ))),
        word => Ok(word),
    }
}

fn private_copy(host: &Host, args: &Args, url: &str) -> Result<TempPath, FunctionError> {
    let mut key = host.fetch(url, args.saltenv())?.open()?;
    let uid = args.filled_text("user")?.and_then(|user| host.uid(&user));
    let copy = NamedTempFile::with_prefix("saltern-").and_then(|mut copy| {
        std::io::copy(&mut key, &mut copy)?;
        Permissions { uid, ..Permissions::mode(0o400) }.apply(copy.as_file())?;
        Ok(copy.into_temp_path())
    });
    copy.map_err(cannot("copy", url))
}
