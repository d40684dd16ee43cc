//! What a command finds when it starts: user, directory, mask and environment of a login, and
//! nothing of the agent's own.
//!
//! ```text
//!   [runuser -u USER -g GROUP --] sh -c 'cd …; umask …; export …; exec "$@"' sh DIR PROGRAM…
//! ```
//!
//! `runuser` of util-linux changes the user, with the groups and the PAM limits of a login.
//! Directory and variables take effect behind it: the user enters the directory with its own
//! rights, and no `PATH` or `LD_PRELOAD` steers a program that is still root. No value of a
//! variable stands on a command line.

use super::Program;
use super::paths::CheckedPaths;
use crate::{ArgumentError, FunctionError};
use saltern_wire::config::list_items;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// Debian's `ENV_SUPATH`; Salt makes sure of the same directories for every user.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// What Salt sets to `C`, so that output can be parsed.
const LOCALE: &str = "LANGUAGE LC_ADDRESS LC_COLLATE LC_CTYPE LC_IDENTIFICATION LC_MEASUREMENT \
                      LC_MESSAGES LC_MONETARY LC_NAME LC_NUMERIC LC_PAPER LC_TELEPHONE LC_TIME";

/// The minion's variable that lists, with commas, which of its other variables commands get too: a
/// container's proxy, for instance.
const PASS_VARIABLE: &str = "SALTERN_PASS_ENVIRONMENT";

/// The surroundings of one command.
pub(super) struct Login {
    /// `runuser` with its arguments; empty if the user stays.
    switch: Vec<String>,
    /// The user that it changes to.
    pub(super) uid: Option<u32>,
    pub(super) dir: PathBuf,
    pub(super) umask: u32,
    /// The host's, the user's, the locale and those of `env=`; the later one wins.
    variables: Vec<(String, String)>,
}

/// A row of the host's user database.
struct User {
    name: String,
    uid: String,
    home: String,
    shell: String,
}

impl Login {
    /// Reads `runas`, `group`, `cwd`, `umask`, `env` and `clean_env`.
    pub(super) async fn read(program: &Program) -> Result<Self, FunctionError> {
        let runas = &program.runas;
        let group = &program.group;

        let own = rustix::process::geteuid();
        let uid = own.as_raw().to_string();
        let user = match (User::find(runas.as_ref().unwrap_or(&uid)).await, &runas) {
            (Some(user), _) => user,
            (None, Some(name)) => {
                return Err(FunctionError::Failed(format!(
                    "User '{name}' is not available: name one that `getent passwd` knows"
                )));
            }
            // Containers often run as a number without a name.
            (None, None) => User {
                name: uid.clone(),
                uid: uid.clone(),
                home: "/".into(),
                shell: "/bin/sh".into(),
            },
        };

        let mut switch = Vec::new();
        if group.is_some() || user.uid != uid || (runas.is_some() && own.is_root()) {
            switch.extend(["runuser".into(), format!("--user={}", user.name)]);
            if let Some(group) = group {
                // With --group alone the user would lose its other groups.
                let others = output_of("id", &["-Gnz", "--", &user.name]).await;
                switch.push(format!("--group={group}"));
                switch.extend(
                    others.split_terminator('\0').map(|other| format!("--supp-group={other}")),
                );
            }
            switch.push("--".into());
        }

        let home = if Path::new(&user.home).is_dir() { &user.home } else { "/" };
        let dir = Path::new(home).join(program.cwd.as_deref().unwrap_or_default());
        let mask = program.umask.as_deref().unwrap_or("022");
        let umask = u32::from_str_radix(mask, 8).ok().filter(|bits| *bits <= 0o777);
        let umask = umask.ok_or_else(|| {
            ArgumentError(format!("umask has to be octal, such as 027, not {mask:?}"))
        })?;

        let asked = program.env.clone();
        if let Some((name, _)) = asked.iter().find(|(name, _)| !is_variable(name)) {
            return Err(ArgumentError(format!(
                "{name:?} is no name of a variable: use letters, digits and _"
            ))
            .into());
        }

        let uid = user.uid.parse().ok().filter(|_| !switch.is_empty());
        let mut variables = if program.clean_env { Vec::new() } else { user.environment() };
        variables.extend(LOCALE.split(' ').map(|name| (name.into(), "C".into())).chain(asked));
        Ok(Self { switch, uid, dir, umask, variables })
    }

    /// Runs the checked command line in these surroundings.
    pub(super) fn command(&self, checked: &CheckedPaths) -> Command {
        let carrier = |number: usize| format!("SALTERN_ENV_{number}");
        let export = |name: String| format!("export \"${name}\"; unset {name}; ");
        let exports: String = (0..self.variables.len()).map(carrier).map(export).collect();
        let enter = if checked.directory.is_some() { "" } else { "cd \"$1\" || exit; " };

        let script =
            format!("{enter}shift; unset OLDPWD; umask {:03o}; {exports}exec \"$@\"", self.umask);
        let words =
            [&self.switch[..], &["/bin/sh".into(), "-c".into(), script, "sh".into()]].concat();
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .arg(&self.dir)
            .args(&checked.words)
            .current_dir("/")
            .env_clear()
            .env("PATH", PATH);
        if let Some(directory) = &checked.directory {
            command
                .current_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))
                .env("PWD", &self.dir);
        }

        command.envs(
            (0..)
                .map(carrier)
                .zip(self.variables.iter().map(|(name, value)| format!("{name}={value}"))),
        );
        command
    }
}

/// What a program of the host prints; nothing if it cannot be run.
async fn output_of(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).env("PATH", PATH).output().await;
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

impl User {
    /// By name or number, through the host's name service: users of a directory count.
    async fn find(user: &str) -> Option<Self> {
        // Most users stand in the file, and reading it saves a process for each command.
        let local = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        let column = if user.parse::<u32>().is_ok() { 2 } else { 0 };
        let row = match local.lines().find(|row| row.split(':').nth(column) == Some(user)) {
            Some(row) => row.to_owned(),
            None => output_of("getent", &["passwd", "--", user]).await,
        };
        let [name, _, uid, _, _, home, shell] =
            row.lines().next()?.split(':').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        Some(Self { name: name.into(), uid: uid.into(), home: home.into(), shell: shell.into() })
    }

    fn environment(self) -> Vec<(String, String)> {
        let mut variables =
            variables_in(&std::fs::read_to_string("/etc/environment").unwrap_or_default());
        let passed = std::env::var(PASS_VARIABLE).unwrap_or_default();
        let passed = list_items(&passed).filter(|name| is_variable(name));
        variables.extend(passed.filter_map(|name| Some((name.into(), std::env::var(name).ok()?))));

        let own = [
            ("HOME", self.home),
            ("SHELL", self.shell),
            ("USER", self.name.clone()),
            ("LOGNAME", self.name),
        ];

        variables.extend(own.map(|(name, value)| (name.into(), value)));
        variables
    }
}

/// Reads `/etc/environment` as pam_env(8) does, without `LC_ALL`, which would win over the locale
/// C.
fn variables_in(text: &str) -> Vec<(String, String)> {
    let pairs =
        text.lines().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
    let pairs = pairs.filter(|(name, _)| is_variable(name) && *name != "LC_ALL");
    pairs.map(|(name, value)| (name.into(), value.trim_matches(['"', '\'']).into())).collect()
}

fn is_variable(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_variables_are_read_as_a_login_reads_them() {
        let read =
            variables_in("# a=1\nexport https_proxy=\"http://p:3128\"\nLC_ALL=de_DE\n\nA=b=c\n");
        assert_eq!(
            read,
            [("https_proxy".into(), "http://p:3128".into()), ("A".into(), "b=c".into())]
        );
    }
}
