//! Looks up the users and groups of the master's host.
//!
//! The programs `getent` and `id` ask the host's name service, so accounts from SSSD or Winbind are
//! found too. Unlike a call into the C library, a program can be stopped if that service hangs.

use crate::LoginError;
use saltern_model::access::{Identity, Provider};
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;

/// The time that the name service gets for one question. It may have to ask a directory.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The exit code with which `getent` reports that there is no such entry.
const EXIT_NOT_FOUND: i32 = 2;

/// Returns the name and the groups of the local user `uid`.
///
/// Fails if the host has no such user, if the name belongs to another UID, or if the host's name
/// service does not respond.
pub async fn local_identity(uid: u32) -> Result<Identity, LoginError> {
    look_up(Provider::Local, &uid.to_string()).await
}

/// Returns the account that `user` names, with the host's spelling of that name.
pub(crate) async fn pam_identity(user: &str) -> Result<Identity, LoginError> {
    // `getent` takes a number as a UID, so a user named "0" would become root.
    let unsigned = user.trim_start().trim_start_matches(['+', '-']);
    if unsigned.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(LoginError::Refused(format!("the user name {user:?} is a number")));
    }

    look_up(Provider::Pam, user).await
}

/// Returns the account that has `key` as its name or UID.
async fn look_up(provider: Provider, key: &str) -> Result<Identity, LoginError> {
    let entry = run("getent", &["passwd", "--", key]).await?;
    if entry.status.code() == Some(EXIT_NOT_FOUND) {
        return Err(LoginError::Refused(format!("the master's host has no user {key:?}")));
    }
    let entry_fields: Vec<_> = fields(&entry.stdout, b':').collect();
    let [Some(user), _password, Some(uid), ..] = entry_fields.as_slice() else {
        return Err(no_result("getent", &entry));
    };

    // An account of a directory can have the name of a local one, whose permissions it would get.
    let named = run("id", &["--user", "--", user]).await?;
    let Some(named_uid) = fields(&named.stdout, b'\n').next().flatten() else {
        return Err(no_result("id", &named));
    };
    if named_uid != *uid {
        return Err(LoginError::Refused(format!(
            "the UIDs {uid} and {named_uid} both have the name {user:?}; rename one of them"
        )));
    }

    // `id` fails if one group has no name, but it still lists all of them.
    let listed = run("id", &["--groups", "--name", "--zero", "--", user]).await?;
    if !listed.stdout.ends_with(b"\0") {
        return Err(no_result("id", &listed));
    }
    let groups = fields(&listed.stdout, 0).flatten().collect();
    Ok(Identity { provider, user: user.clone(), groups })
}

/// Splits `bytes` at each `separator`. A field that is empty or is not UTF-8 is `None`.
fn fields(bytes: &[u8], separator: u8) -> impl Iterator<Item = Option<String>> {
    let fields = bytes.split(move |byte| *byte == separator);
    fields.map(|field| String::from_utf8(field.into()).ok().filter(|text| !text.is_empty()))
}

/// Runs `program` until it exits. Fails if it cannot be started or takes too long.
async fn run(program: &str, arguments: &[&str]) -> Result<Output, LoginError> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);

    match tokio::time::timeout(LOOKUP_TIMEOUT, command.output()).await {
        Ok(Ok(output)) => Ok(output),
        Ok(Err(error)) => Err(LoginError::Unavailable(format!(
            "cannot run `{program}`: {error}; install it on the master's host"
        ))),
        Err(_) => Err(LoginError::Unavailable(format!(
            "`{program}` did not finish within {LOOKUP_TIMEOUT:?}; check the services in \
             /etc/nsswitch.conf"
        ))),
    }
}

/// Returns the error for a `program` whose `output` lacks the result.
fn no_result(program: &str, output: &Output) -> LoginError {
    LoginError::Unavailable(format!(
        "`{program}` gave no result ({}): {:?}; check the services in /etc/nsswitch.conf",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_uid_gives_the_name_and_the_groups_of_its_user() {
        let root = local_identity(0).await.expect("root exists");
        assert_eq!(root.name(), "local:root");
        assert!(root.groups.contains("root"), "{root:?}");

        assert!(matches!(local_identity(4_000_000_123).await, Err(LoginError::Refused(_))));
    }

    #[tokio::test]
    async fn a_name_is_never_taken_as_a_uid_or_an_option() {
        assert_eq!(pam_identity("root").await.expect("root exists").name(), "pam:root");

        for user in ["0", "00", "+0", "-0", " 0", "4294967296", "--service=files"] {
            assert!(matches!(pam_identity(user).await, Err(LoginError::Refused(_))), "{user}");
        }
    }
}
