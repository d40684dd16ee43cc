//! Runs the `git` program as a given user and with a given set of credentials.
//!
//! Git never prompts for input. An HTTPS password is passed only in the environment. It is offered
//! only to the server that it is meant for, and is never written to the repository.

use crate::file::absolute_path_arg;
use crate::host::{Permissions, cannot};
use crate::{Access, Args, ArgumentError, FunctionError, Host, HostMut, Program};
use std::collections::BTreeMap;
use tempfile::{NamedTempFile, TempPath};

/// A git credential helper that takes the user name and password from the environment.
const CREDENTIAL_HELPER: &str =
    r#"!f() { printf 'username=%s\npassword=%s\n' "$HTTPS_USER" "$HTTPS_PASS"; }; f"#;

/// Git object ids by the full name of their ref.
pub(super) type Refs = BTreeMap<String, String>;

/// A runner of git commands for one repository, which need not exist yet.
pub(super) struct Git {
    /// The base command, with the user and the credentials but without a subcommand.
    program: Program,
    /// The repository's directory on this host.
    pub(super) dir: String,
    /// Temporary copies of the SSH keys that came from the state tree. They are deleted on drop.
    _keys: Vec<TempPath>,
}

impl Git {
    /// Creates a runner for the repository in `dir`, whose remote is at `url` (empty if unknown).
    ///
    /// Git runs as the `user` argument, with the options in `git_opts`. `identity` lists SSH keys.
    /// `https_user` and `https_pass` are the credentials for the server of `url`.
    ///
    /// Fails if `https_user` is set and `url` is not an HTTPS URL, or if a key has a relative path
    /// or cannot be fetched.
    pub(super) fn new(
        host: &Host,
        args: &Args,
        dir: &str,
        url: &str,
    ) -> Result<Self, FunctionError> {
        // Git must not run a repository's file monitor, prompt for input, take optional locks, or
        // open an editor.
        let program = Program::new("git")
            .args(["-c", "core.fsmonitor=false"])
            .args(args.shell_words("git_opts")?)
            .runas(args.non_empty_text("user")?);
        let program = Program { output_encoding: crate::cmd::output_encoding(args)?, ..program };
        let mut program = program
            .env("GIT_TERMINAL_PROMPT", "0")
            .env("GIT_OPTIONAL_LOCKS", "0")
            .env("GIT_EDITOR", "true");

        // Replace all configured credential helpers with one that is limited to this server.
        if let Some(user) = args.non_empty_text("https_user")? {
            let server = url.strip_prefix("https://").and_then(|rest| rest.split('/').next());
            let server = server.ok_or_else(|| {
                ArgumentError(
                    "https_user requires a repository URL that begins with https://".into(),
                )
            })?;
            let helper = format!("credential.https://{server}.helper={CREDENTIAL_HELPER}");
            program =
                program.args(["-c", "credential.helper=", "-c", &helper]).env("HTTPS_USER", user);
            program = program.env("HTTPS_PASS", args.text("https_pass")?.unwrap_or_default());
        }

        // Pass each key's path in a variable, so that the SSH command needs no shell quoting.
        let mut keys = Vec::new();
        let mut ssh = String::from("ssh -o BatchMode=yes -o IdentitiesOnly=yes");
        for (number, identity) in args.texts("identity")?.into_iter().enumerate() {
            let path = if identity.starts_with("salt://") {
                keys.push(private_copy(host, args, &identity)?);
                keys[keys.len() - 1].to_path_buf()
            } else {
                host.path(absolute_path_arg(
                    host,
                    &Args::default().with("identity", identity),
                    "identity",
                )?)
            };

            program = program.uses([&path], Access::ByName);
            ssh += &format!(" -i \"$IDENTITY_{number}\"");
            program = program
                .env(format!("IDENTITY_{number}"), path.to_string_lossy())
                .env("GIT_SSH_COMMAND", &ssh);
        }

        // Reject paths that lead through a symlink that another user could have planted, but do not
        // pin them to file descriptors. Git makes its paths absolute and opens them by name, so
        // pinning would not help.
        let dir = host.followed_path(dir.as_ref());
        let local_remote =
            Some(url.trim_start_matches("file://")).filter(|path| path.starts_with('/'));
        program =
            program.uses([dir.join(".git")], Access::ByName).uses(local_remote, Access::ByName);
        Ok(Self { program, dir: dir.display().to_string(), _keys: keys })
    }

    /// Stops git from searching the parent directories for a repository, so that an enclosing
    /// repository is never mistaken for this one.
    pub(super) fn without_parent_search(self) -> Self {
        let parent = self.dir.rsplit_once('/').unwrap_or_default().0;
        Self { program: self.program.env("GIT_CEILING_DIRECTORIES", format!("{parent}/")), ..self }
    }

    /// Builds a git command that does not run inside the repository, such as `clone`.
    pub(super) fn standalone_command(&self, arguments: &[&str]) -> Program {
        self.program.clone().args(arguments.iter().copied())
    }

    /// Builds a git command that runs in the repository.
    pub(super) fn command(&self, arguments: &[&str]) -> Program {
        self.standalone_command(&[&["-C", &self.dir], arguments].concat())
    }

    /// Runs a read-only git command in the repository and returns its output.
    ///
    /// Fails if git exits with an error.
    pub(super) fn read(&self, host: &Host, arguments: &[&str]) -> Result<String, FunctionError> {
        host.query(&self.command(arguments))?.checked()
    }

    /// Runs a read-only git command that uses exit code 1 to mean "no" or "not found". Returns
    /// `None` in that case, and otherwise the output.
    ///
    /// Fails if git reports an error.
    pub(super) fn read_optional(
        &self,
        host: &Host,
        arguments: &[&str],
    ) -> Result<Option<String>, FunctionError> {
        let output = host.query(&self.command(arguments))?;
        if output.retcode == 1 && output.stderr.is_empty() {
            Ok(None)
        } else {
            output.checked().map(Some)
        }
    }

    /// Runs a git command that modifies the repository.
    ///
    /// Fails if git exits with an error.
    pub(super) fn run(&self, host: &HostMut, arguments: &[&str]) -> Result<(), FunctionError> {
        host.run(&self.command(arguments))?.checked().map(drop)
    }

    /// Returns the full id of the commit that `name` refers to, or `None` if the repository has no
    /// such commit.
    ///
    /// Fails if git reports an error.
    pub(super) fn resolve_commit(
        &self,
        host: &Host,
        name: &str,
    ) -> Result<Option<String>, FunctionError> {
        self.read_optional(
            host,
            &["rev-parse", "--quiet", "--verify", &format!("{name}^{{commit}}")],
        )
    }

    /// Returns the branch that is checked out, or `None` if `HEAD` is detached.
    ///
    /// Fails if git reports an error.
    pub(super) fn branch(&self, host: &Host) -> Result<Option<String>, FunctionError> {
        Ok(Some(self.read(host, &["branch", "--show-current"])?)
            .filter(|branch| !branch.is_empty()))
    }
}

/// Parses the output of `git ls-remote` or `git show-ref`.
pub(super) fn parse_refs(output: &str) -> Refs {
    output
        .lines()
        .filter_map(|line| line.split_once(['\t', ' ']))
        .map(|(id, name)| (name.into(), id.into()))
        .collect()
}

/// Returns the value of the argument called `argument` for use on git's command line, or `None` if
/// it is not set.
///
/// Fails if the value begins with a dash, because git would treat it as an option.
pub(super) fn non_option_arg(args: &Args, argument: &str) -> Result<Option<String>, ArgumentError> {
    args.non_empty_text(argument)?.map(|value| non_option(argument, value)).transpose()
}

/// Returns the items of the argument called `argument`, which is a list or a string with commas.
///
/// Fails if an item begins with a dash, because git would treat it as an option.
pub(super) fn non_option_items(args: &Args, argument: &str) -> Result<Vec<String>, ArgumentError> {
    args.items(argument)?.into_iter().map(|item| non_option(argument, item)).collect()
}

/// Returns `value`, which is a part of the argument called `argument`.
///
/// Fails if it begins with a dash, because git would treat it as an option.
pub(super) fn non_option(argument: &str, value: String) -> Result<String, ArgumentError> {
    if value.starts_with('-') {
        return Err(ArgumentError(format!(
            "invalid {argument} {value:?}: git would treat it as an option; remove the leading \
             dash"
        )));
    }
    Ok(value)
}

/// Fetches the SSH key at `url` into a temporary file that only the user who runs git can read.
fn private_copy(host: &Host, args: &Args, url: &str) -> Result<TempPath, FunctionError> {
    let mut key = host.fetch(url, args.saltenv())?.open()?;
    let uid = args.non_empty_text("user")?.and_then(|user| host.uid(&user));
    let copy = NamedTempFile::with_prefix("saltern-").and_then(|mut copy| {
        std::io::copy(&mut key, &mut copy)?;
        Permissions { uid, ..Permissions::mode(0o400) }.apply(copy.as_file())?;
        Ok(copy.into_temp_path())
    });
    copy.map_err(cannot("copy", url))
}
