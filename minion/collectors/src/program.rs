//! Runs the program of a plugin as an unprivileged user, with limits on its time and its output.
//!
//! Jobs run their commands through `runuser`, which opens a PAM session. For plugins, that would
//! write to the authentication log many times a minute, so the user is switched directly.
//!
//! **Invariant.** If a plugin exceeds a limit, or if its run is cancelled, its entire process group
//! is killed.

use crate::sample::quote;
use saltern_host::process::{
    PATH, ProcessGroupGuard, account_entry, check_program, detach_from_terminal,
};
use std::collections::BTreeMap;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

/// The longest time that one run of a plugin may take. It is also the default of Munin and Nagios.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The maximum size of a plugin's standard output, and of its standard error, in bytes.
const OUTPUT_BYTES_MAX: usize = 64 * 1024;

/// The user that plugins run as, unless their configuration names another.
const DEFAULT_USER: &str = "nobody";

/// The program of util-linux that sets supplementary groups, which the standard library cannot.
const SETPRIV: &str = "/usr/bin/setpriv";

/// The beginnings of the variables that tell the C library where to load code or data from.
/// [`SETPRIV`] starts as root and must not get them, because they often name a directory that the
/// plugin's user can write to.
const LOADER_VARIABLES: [&str; 4] = ["LD_", "GCONV_PATH", "LOCPATH", "NLSPATH"];

/// The advice in the error about a plugin of root that another user can replace.
const MAKE_PRIVATE: &str =
    "Give the plugin another user, or make the file and its directories writable only by root";

/// The reason why a plugin has no output.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProgramError {
    #[error("the user {0:?} does not exist; create it, or configure another user for the plugin")]
    UnknownUser(String),
    #[error("the group {0:?} does not exist; create it, or remove it from the plugin's settings")]
    UnknownGroup(String),
    #[error(
        "it needs {0}, but the minion does not run as root; remove that from the plugin's settings"
    )]
    NotRoot(String),
    #[error("cannot run {program:?} as {user}: {cause}; check that this user may execute it")]
    Start { program: String, user: String, cause: io::Error },
    #[error("cannot run it as root: {0}")]
    NotPrivate(io::Error),
    #[error("cannot read its output: {0}")]
    Read(#[from] io::Error),
    #[error("it was killed after {} seconds; run it by hand to see where it hangs", .0.as_secs())]
    TimedOut(Duration),
    #[error("it was killed for printing more than {OUTPUT_BYTES_MAX} bytes; make it print less")]
    Flooded,
}

/// A supplementary group that a plugin asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Group {
    /// The group's name or number.
    pub name: String,
    /// Whether the plugin also runs if the group does not exist.
    pub is_optional: bool,
}

/// The user and the groups that a plugin runs with.
#[derive(Debug)]
pub(crate) struct Account {
    pub name: String,
    pub uid: u32,
    pub gid: u32,
    home: String,
    groups: Vec<u32>,
}

/// The output of a plugin that has exited.
#[derive(Debug)]
pub(crate) struct Output {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl Account {
    /// Looks up `user` and `groups`. Without a user, a minion that runs as root chooses `nobody`,
    /// and any other minion its own user.
    ///
    /// Fails if an account does not exist, or if the minion cannot switch to it.
    pub async fn find(user: Option<&str>, groups: &[Group]) -> Result<Self, ProgramError> {
        // A directory service can hang, too.
        let found = tokio::time::timeout(TIME_LIMIT, Self::look_up(user, groups)).await;
        found.map_err(|_| ProgramError::TimedOut(TIME_LIMIT))?
    }

    async fn look_up(user: Option<&str>, groups: &[Group]) -> Result<Self, ProgramError> {
        let own_uid = rustix::process::geteuid();
        let mut account = match user {
            Some(user) => Self::of_user(user).await?,
            None if own_uid.is_root() => Self::of_user(DEFAULT_USER).await?,
            None => Self::of_minion().await,
        };
        if !own_uid.is_root() && account.uid != own_uid.as_raw() {
            return Err(ProgramError::NotRoot(format!("the user {:?}", account.name)));
        }

        for group in groups {
            let entry = account_entry("group", &group.name).await;
            let gid = entry.and_then(|entry| entry.split(':').nth(2)?.parse().ok());
            match gid {
                Some(gid) if own_uid.is_root() => account.groups.push(gid),
                Some(gid) if is_own_group(gid) => {}
                _ if group.is_optional => {}
                Some(_) => {
                    return Err(ProgramError::NotRoot(format!("the group {:?}", group.name)));
                }
                None => return Err(ProgramError::UnknownGroup(group.name.clone())),
            }
        }
        Ok(account)
    }

    async fn of_user(user: &str) -> Result<Self, ProgramError> {
        let entry = account_entry("passwd", user).await;
        let account = entry.as_deref().and_then(Self::parse);
        account.ok_or_else(|| ProgramError::UnknownUser(user.into()))
    }

    /// Returns the minion's own account. In a container, its UID often has no name.
    async fn of_minion() -> Self {
        let uid = rustix::process::geteuid().as_raw();
        let gid = rustix::process::getegid().as_raw();
        let name = uid.to_string();
        let found = Self::of_user(&name).await;
        found.unwrap_or(Self { name, uid, gid, home: "/".into(), groups: Vec::new() })
    }

    /// Parses a line of `/etc/passwd`.
    fn parse(entry: &str) -> Option<Self> {
        let [name, _, uid, gid, _, home, _] = entry.split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self {
            name: name.into(),
            uid: uid.parse().ok()?,
            gid: gid.parse().ok()?,
            home: home.into(),
            groups: Vec::new(),
        })
    }

    /// Fails if this account is root, and another user can replace `program`.
    pub fn check_program(&self, program: &str) -> Result<(), ProgramError> {
        if self.uid != 0 {
            return Ok(());
        }
        check_program(program, MAKE_PRIVATE).map_err(ProgramError::NotPrivate)
    }

    /// Returns a command that starts `program` with this account and with `variables`, but with
    /// none of the minion's environment.
    pub fn command(&self, program: &str, variables: &BTreeMap<String, String>) -> Command {
        let mut variables = variables.clone();
        let mut command;
        if self.groups.is_empty() {
            command = Command::new(program);
            if rustix::process::geteuid().is_root() {
                // This also drops the minion's supplementary groups.
                command.uid(self.uid).gid(self.gid);
            }
        } else {
            let groups: Vec<String> = self.groups.iter().map(u32::to_string).collect();
            command = Command::new(SETPRIV);
            command.arg(format!("--reuid={}", self.uid)).arg(format!("--regid={}", self.gid));
            command.arg(format!("--groups={}", groups.join(","))).arg("--");

            // The other variables stay out of the arguments, where every user could read them.
            command.arg("/usr/bin/env");
            variables.retain(|name, value| {
                let is_for_loader = LOADER_VARIABLES.iter().any(|start| name.starts_with(*start));
                if is_for_loader {
                    command.arg(format!("{name}={value}"));
                }
                !is_for_loader
            });
            command.arg(program);
        }

        command.current_dir("/").env_clear().env("PATH", PATH).env("LC_ALL", "C");
        command.env("HOME", &self.home).env("USER", &self.name).env("LOGNAME", &self.name);
        command.envs(variables);
        command
    }

    /// Runs `command`, which comes from [`Account::command`], until it exits.
    ///
    /// Fails if it cannot be started, takes longer than `time_limit`, or prints too much. An exit
    /// code other than 0 is not an error.
    pub async fn run(
        &self,
        mut command: Command,
        time_limit: Duration,
    ) -> Result<Output, ProgramError> {
        command.process_group(0).stdin(Stdio::null());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        detach_from_terminal(&mut command);
        let mut child = command.spawn().map_err(|cause| ProgramError::Start {
            program: command.as_std().get_program().to_string_lossy().into_owned(),
            user: self.name.clone(),
            cause,
        })?;
        let mut group = ProcessGroupGuard::of(&child);

        // Wait for the exit last. Until then, no other process can get the id of the group.
        let work = async {
            let stdout = read_bounded(child.stdout.take());
            let stderr = read_bounded(child.stderr.take());
            let (stdout, stderr) = futures::future::try_join(stdout, stderr).await?;
            Ok::<_, ProgramError>(Output { status: child.wait().await?, stdout, stderr })
        };
        let finished = tokio::time::timeout(time_limit, work).await;
        let output = finished.map_err(|_| ProgramError::TimedOut(time_limit))??;

        group.disarm();
        Ok(output)
    }
}

impl Output {
    /// Returns a message that says how the plugin exited, with the first line that it printed.
    pub fn describe_failure(&self) -> String {
        let mut lines = self.stderr.lines().chain(self.stdout.lines());
        match lines.find(|line| !line.trim().is_empty()) {
            Some(line) => format!("it failed ({}) and printed {}", self.status, quote(line)),
            None => format!("it failed ({}) and printed nothing", self.status),
        }
    }
}

/// Returns whether the minion's process is in the group `gid`.
fn is_own_group(gid: u32) -> bool {
    let mut groups = rustix::process::getgroups().unwrap_or_default();
    groups.push(rustix::process::getegid());
    groups.iter().any(|group| group.as_raw() == gid)
}

/// Reads `stream` to its end. Fails as soon as it exceeds [`OUTPUT_BYTES_MAX`].
async fn read_bounded(stream: Option<impl AsyncRead + Unpin>) -> Result<String, ProgramError> {
    let mut bytes = Vec::new();
    if let Some(stream) = stream {
        stream.take(OUTPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).await?;
    }
    if bytes.len() > OUTPUT_BYTES_MAX {
        return Err(ProgramError::Flooded);
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_library_path_of_a_plugin_is_set_only_after_root_has_been_given_up() {
        let mut account = Account::parse("db:x:7:8::/srv/db:/bin/sh").unwrap();
        account.groups.push(9);
        let variables = BTreeMap::from([
            ("LD_LIBRARY_PATH".to_owned(), "/srv/db/lib".to_owned()),
            ("password".to_owned(), "hunter2".to_owned()),
        ]);

        let command = account.command("/plugin", &variables);

        let arguments: Vec<_> =
            command.as_std().get_args().map(|it| it.to_str().unwrap()).collect();
        assert_eq!(
            arguments.join(" "),
            "--reuid=7 --regid=8 --groups=9 -- /usr/bin/env LD_LIBRARY_PATH=/srv/db/lib /plugin"
        );
        let names: Vec<_> = command.as_std().get_envs().map(|it| it.0.to_str().unwrap()).collect();
        assert!(names.contains(&"password") && !names.contains(&"LD_LIBRARY_PATH"), "{names:?}");
    }
}
