//! What a command finds when it starts: user, folder, mask and environment of a login, and nothing of the agent's own.
//!
//! ```text
//!   [runuser -u USER -g GROUP --] sh -c 'umask …; export …; exec "$@"' sh PROGRAM…
//! ```
//!
//! `runuser` of util-linux changes the user, with the groups and the PAM limits of a login. The variables of `env=` take effect behind
//! it, so that `LD_PRELOAD` does nothing to a program that is still root, and they stand on no command line.

use crate::modules::{Args, ArgumentError, Failure};
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// Debian's `ENV_SUPATH`; Salt makes sure of the same folders for every user.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// What Salt sets to `C`, so that output can be parsed.
const LOCALE: &str = "LANGUAGE LC_ADDRESS LC_COLLATE LC_CTYPE LC_IDENTIFICATION LC_MEASUREMENT LC_MESSAGES LC_MONETARY \
                      LC_NAME LC_NUMERIC LC_PAPER LC_TELEPHONE LC_TIME";

/// The surroundings of one command.
pub(super) struct Login {
    /// `runuser` with its arguments; empty if the user stays.
    switch: Vec<String>,
    pub(super) folder: PathBuf,
    umask: u32,
    /// The host's and the user's variables.
    inherited: Vec<(String, String)>,
    /// Those of `env=`.
    asked: Vec<(String, String)>,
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
    pub(super) async fn read(args: &Args) -> Result<Self, Failure> {
        let (runas, group) = (args.text("runas")?, args.text("group")?);
        let own = rustix::process::geteuid();
        let uid = own.as_raw().to_string();
        let user = match (User::find(runas.as_ref().unwrap_or(&uid)).await, &runas) {
            (Some(user), _) => user,
            (None, Some(name)) => {
                return Err(Failure::Failed(format!(
                    "User '{name}' is not available: name one that `getent passwd` knows"
                )));
            }
            // Containers often run as a number without a name.
            (None, None) => User { name: uid.clone(), uid: uid.clone(), home: "/".into(), shell: "/bin/sh".into() },
        };
        let mut switch = Vec::new();
        if group.is_some() || user.uid != uid || (runas.is_some() && own.is_root()) {
            switch.extend(["runuser".into(), format!("--user={}", user.name)]);
            switch.extend(group.map(|group| format!("--group={group}")));
            switch.push("--".into());
        }
        let home = if Path::new(&user.home).is_dir() { &user.home } else { "/" };
        let folder = Path::new(home).join(args.text("cwd")?.unwrap_or_default());
        let mask = args.text("umask")?.unwrap_or_else(|| "022".into());
        let umask = u32::from_str_radix(&mask, 8).ok().filter(|bits| *bits <= 0o777);
        let umask = umask.ok_or_else(|| ArgumentError(format!("umask has to be octal, such as 027, not {mask:?}")))?;
        let asked = args.texts_by_name("env")?;
        if let Some((name, _)) = asked.iter().find(|(name, _)| !is_variable(name)) {
            return Err(ArgumentError(format!("{name:?} is no name of a variable: use letters, digits and _")).into());
        }
        let inherited = if args.flag("clean_env", false)? { Vec::new() } else { user.environment() };
        Ok(Self { switch, folder, umask, inherited, asked })
    }

    /// Runs `program`, with its arguments, in these surroundings.
    pub(super) fn command(&self, program: &[String]) -> Command {
        let carrier = |number: usize| format!("SALTERN_ENV_{number}");
        let export = |name: String| format!("export \"${name}\"; unset {name}; ");
        let exports: String = (0..self.asked.len()).map(carrier).map(export).collect();
        let script = format!("umask {:03o}; {exports}exec \"$@\"", self.umask);
        let words = [&self.switch[..], &["/bin/sh".into(), "-c".into(), script, "sh".into()], program].concat();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).current_dir(&self.folder).env_clear().env("PATH", PATH).envs(self.inherited.clone());
        command.envs(LOCALE.split(' ').map(|name| (name, "C")));
        command.envs((0..).map(carrier).zip(self.asked.iter().map(|(name, value)| format!("{name}={value}"))));
        command
    }
}

impl User {
    /// By name or number, through the host's name service: users of a directory count.
    async fn find(user: &str) -> Option<Self> {
        let found = Command::new("getent").args(["passwd", "--", user]).env("PATH", PATH).output().await.ok()?;
        let row = String::from_utf8_lossy(&found.stdout);
        let [name, _, uid, _, _, home, shell] = row.lines().next()?.split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self { name: name.into(), uid: uid.into(), home: home.into(), shell: shell.into() })
    }

    fn environment(self) -> Vec<(String, String)> {
        let mut variables = variables_in(&std::fs::read_to_string("/etc/environment").unwrap_or_default());
        let own = [("HOME", self.home), ("SHELL", self.shell), ("USER", self.name.clone()), ("LOGNAME", self.name)];
        variables.extend(own.map(|(name, value)| (name.into(), value)));
        variables
    }
}

/// Reads `/etc/environment` as pam_env(8) does, without `LC_ALL`, which would win over the locale C.
fn variables_in(text: &str) -> Vec<(String, String)> {
    let pairs = text.lines().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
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
        let read = variables_in("# a=1\nexport https_proxy=\"http://p:3128\"\nLC_ALL=de_DE\n\nA=b=c\n");
        assert_eq!(read, [("https_proxy".into(), "http://p:3128".into()), ("A".into(), "b=c".into())]);
    }
}
