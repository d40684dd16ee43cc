//! Sets up the user, working directory, umask and environment of a command, as a login would. The
//! command inherits none of these from the minion.
//!
//! ```text
//!   [runuser -u USER -g GROUP --] sh -c 'cd …; umask …; export …; exec "$@"' sh DIR PROGRAM…
//! ```
//!
//! util-linux's `runuser` switches the user, and applies the groups and PAM limits of a login. The
//! variables only take effect after the switch, so `PATH` or `LD_PRELOAD` cannot influence a
//! program that still runs as root. The value of a variable never appears on a command line.
//!
//! A `cwd` that no other user can redirect is entered before the switch. The user enters any other
//! directory with the user's own permissions.

use super::Program;
use super::paths::CheckedPaths;
use crate::validate::parse_umask;
use crate::{ArgumentError, FunctionError};
use saltern_wire::config::list_items;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// The search path for commands. It equals Debian's `ENV_SUPATH`, and Salt ensures the same
/// directories for every user.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The locale variables that Salt sets to `C`, so that the output of commands can be parsed.
const LOCALE_VARIABLES: &str = "LANGUAGE LC_ADDRESS LC_COLLATE LC_CTYPE LC_IDENTIFICATION LC_MEASUREMENT \
                      LC_MESSAGES LC_MONETARY LC_NAME LC_NUMERIC LC_PAPER LC_TELEPHONE LC_TIME";

/// The variables that every login sets.
const LOGIN_VARIABLES: [&str; 5] = ["HOME", "LOGNAME", "PATH", "SHELL", "USER"];

/// The name of the minion's environment variable that lists which of its other variables are passed
/// on to commands, separated by commas. A container's proxy settings are an example.
const PASS_VARIABLE: &str = "SALTERN_PASS_ENVIRONMENT";

/// The user, working directory, umask and environment with which one command starts.
pub(super) struct Login {
    /// The `runuser` command line that switches the user. Empty if no switch is needed.
    runuser: Vec<String>,
    /// The UID that `runuser` switches to, or `None` if there is no switch.
    pub(super) uid: Option<u32>,
    /// The working directory.
    pub(super) dir: PathBuf,
    pub(super) umask: u32,
    /// The environment variables from the host, the user, the locale and `env=`, in that order. A
    /// later entry overrides an earlier one.
    variables: Vec<(String, String)>,
}

/// An entry of the host's user database.
struct User {
    name: String,
    uid: String,
    home: String,
    shell: String,
}

/// Returns the search path that the roster's `set_path` has chosen for a minion that was started
/// over SSH. The standard directories follow it, because built-in functions need their programs.
pub(crate) fn roster_path() -> Option<String> {
    let path = std::env::var("SALTERN_SSH_PATH").ok().filter(|path| !path.is_empty())?;
    Some(format!("{path}:{PATH}"))
}

/// Returns the roster's `cmd_umask`, for a minion that was started over SSH.
pub(crate) fn roster_umask() -> Option<u32> {
    parse_umask(&std::env::var("SALTERN_SSH_UMASK").ok()?)
}

impl Login {
    /// Builds the login from the program's `runas`, `group`, `cwd`, `umask`, `env` and `clean_env`.
    ///
    /// Fails if the user is unknown, or if the umask or the name of a variable is invalid.
    pub(super) async fn for_program(program: &Program) -> Result<Self, FunctionError> {
        let runas = &program.runas;
        let group = &program.group;

        // Look up the user to run as, which defaults to the minion's own user.
        let own_uid = rustix::process::geteuid();
        let uid = own_uid.as_raw().to_string();
        let user = match (User::find(runas.as_ref().unwrap_or(&uid)).await, &runas) {
            (Some(user), _) => user,
            (None, Some(name)) => {
                return Err(FunctionError::Failed(format!(
                    "User '{name}' is not available; create the user, or specify one that `getent \
                     passwd` lists"
                )));
            }
            // Containers often run under a UID that has no name.
            (None, None) => User {
                name: uid.clone(),
                uid: uid.clone(),
                home: "/".into(),
                shell: "/bin/sh".into(),
            },
        };

        // Use `runuser` for another user or group. Root also uses it for an explicit `runas: root`.
        let mut runuser = Vec::new();
        if group.is_some() || user.uid != uid || (runas.is_some() && own_uid.is_root()) {
            // Without this check, the error would blame the command itself.
            if !PATH.split(':').any(|dir| Path::new(dir).join("runuser").exists()) {
                return Err(FunctionError::Failed(format!(
                    "cannot run a command as {}, because this host has no runuser; install \
                     util-linux, or leave out `runas` and `group`",
                    user.name
                )));
            }

            runuser.extend(["runuser".into(), format!("--user={}", user.name)]);
            if let Some(group) = group {
                // With `--group` alone, the user would lose their supplementary groups.
                let other_groups = output_of("id", &["-Gnz", "--", &user.name]).await;
                runuser.push(format!("--group={group}"));
                runuser.extend(
                    other_groups
                        .split_terminator('\0')
                        .map(|other| format!("--supp-group={other}")),
                );
            }
            runuser.push("--".into());
        }

        // A relative `cwd` starts at the home directory, or at `/` if that does not exist.
        let home = if Path::new(&user.home).is_dir() { &user.home } else { "/" };
        let dir = Path::new(home).join(program.cwd.as_deref().unwrap_or_default());
        let mask = program.umask.as_deref().unwrap_or("022");
        let umask = parse_umask(mask).ok_or_else(|| {
            ArgumentError(format!("invalid umask {mask:?}; use an octal number such as 027"))
        })?;

        let requested_env = program.env.clone();
        if let Some((name, _)) = requested_env.iter().find(|(name, _)| !is_variable_name(name)) {
            return Err(ArgumentError(format!(
                "invalid environment variable name {name:?}; use only letters, digits and _"
            ))
            .into());
        }

        // The UID is recorded only if `runuser` is used.
        let uid = user.uid.parse().ok().filter(|_| !runuser.is_empty());
        let mut variables = Vec::new();
        if !program.clean_env {
            variables = user.environment();

            // A switch of user sets the login variables again, as `su -` does under Salt.
            let is_reset = |name: &str| runas.is_some() && LOGIN_VARIABLES.contains(&name);
            for (name, value) in program.run_env.iter().filter(|(name, _)| !is_reset(name)) {
                variables.retain(|(known, _)| known != name);
                variables.extend(value.clone().map(|value| (name.clone(), value)));
            }
        }

        if !program.keeps_locale {
            variables.extend(LOCALE_VARIABLES.split(' ').map(|name| (name.into(), "C".into())));
        }
        variables.extend(requested_env);
        Ok(Self { runuser, uid, dir, umask, variables })
    }

    /// Builds the command that runs the checked command line with this login's user, directory,
    /// umask and environment.
    pub(super) fn command(&self, checked: &CheckedPaths) -> Command {
        // Each variable travels as `NAME=value` inside a numbered carrier variable. The shell
        // exports it after the user switch, so it neither affects `runuser` nor appears on a
        // command line.
        let carrier = |number: usize| format!("SALTERN_ENV_{number}");
        let export = |name: String| format!("export \"${name}\"; unset {name}; ");
        let exports: String = (0..self.variables.len()).map(carrier).map(export).collect();
        let change_dir = if checked.directory.is_some() { "" } else { "cd \"$1\" || exit; " };

        // The script enters the directory `$1` if necessary, sets the umask, exports the variables,
        // and then replaces itself with the program in the remaining arguments.
        let script = format!(
            "{change_dir}shift; unset OLDPWD; umask {:03o}; {exports}exec \"$@\"",
            self.umask
        );
        let argv =
            [&self.runuser[..], &["/bin/sh".into(), "-c".into(), script, "sh".into()]].concat();
        let mut command = Command::new(&argv[0]);
        command
            .args(&argv[1..])
            .arg(&self.dir)
            .args(&checked.words)
            .current_dir("/")
            .env_clear()
            .env("PATH", PATH);

        // If the working directory was opened in advance, enter it through its descriptor.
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

/// Runs `program` and returns its standard output, or an empty string if it cannot be run.
async fn output_of(program: &str, arguments: &[&str]) -> String {
    let mut command = Command::new(program);
    let output = command.args(arguments).env("PATH", PATH).kill_on_drop(true).output().await;
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

/// Returns the line for the account `key`, a name or numeric ID, in `database` (`passwd` or
/// `group`), or `None` if there is no such account.
///
/// Looks in the file below `/etc`, and then asks the host's name service, which covers directory
/// services such as LDAP.
pub async fn account_entry(database: &str, key: &str) -> Option<String> {
    // Most accounts are in the file, and reading it avoids starting `getent` for each command.
    let local = std::fs::read_to_string(format!("/etc/{database}")).unwrap_or_default();
    let column = if key.parse::<u32>().is_ok() { 2 } else { 0 };
    if let Some(row) = local.lines().find(|row| row.split(':').nth(column) == Some(key)) {
        return Some(row.to_owned());
    }

    let rows = output_of("getent", &[database, "--", key]).await;
    rows.lines().next().map(str::to_owned)
}

impl User {
    /// Looks up a user by name or UID.
    async fn find(user: &str) -> Option<Self> {
        let row = account_entry("passwd", user).await?;
        let [name, _, uid, _, _, home, shell] = row.split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self { name: name.into(), uid: uid.into(), home: home.into(), shell: shell.into() })
    }

    /// Returns this user's login environment: `/etc/environment`, the variables that the minion
    /// passes on, and `HOME`, `SHELL`, `USER` and `LOGNAME`.
    fn environment(self) -> Vec<(String, String)> {
        let mut variables = parse_environment_file(
            &std::fs::read_to_string("/etc/environment").unwrap_or_default(),
        );
        let passed = std::env::var(PASS_VARIABLE).unwrap_or_default();
        let passed = list_items(&passed).filter(|name| is_variable_name(name));
        variables.extend(passed.filter_map(|name| Some((name.into(), std::env::var(name).ok()?))));

        let identity = [
            ("HOME", self.home),
            ("SHELL", self.shell),
            ("USER", self.name.clone()),
            ("LOGNAME", self.name),
        ];

        variables.extend(identity.map(|(name, value)| (name.into(), value)));
        variables
    }
}

/// Parses the text of `/etc/environment` as pam_env(8) does. Omits `LC_ALL`, which would override
/// the `C` locale.
fn parse_environment_file(text: &str) -> Vec<(String, String)> {
    let pairs =
        text.lines().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
    let pairs = pairs.filter(|(name, _)| is_variable_name(name) && *name != "LC_ALL");
    pairs.map(|(name, value)| (name.into(), value.trim_matches(['"', '\'']).into())).collect()
}

/// Returns whether a shell accepts `name` as the name of an environment variable.
pub fn is_variable_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_file_is_parsed_like_pam_env_without_lc_all() {
        let read = parse_environment_file(
            "# a=1\nexport https_proxy=\"http://p:3128\"\nLC_ALL=de_DE\n\nA=b=c\n",
        );
        assert_eq!(
            read,
            [("https_proxy".into(), "http://p:3128".into()), ("A".into(), "b=c".into())]
        );
    }
}
