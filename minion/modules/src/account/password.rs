//! What `user.present` says about a user's row of shadow(5): the password, its lock and its ages.

use super::Update;
use crate::{Args, ArgumentError, FunctionError, Host};

/// Parameters and options of `chage`, in the order of their columns.
const AGES: [(&str, &str); 6] = [
    ("date", "--lastday"),
    ("mindays", "--mindays"),
    ("maxdays", "--maxdays"),
    ("warndays", "--warndays"),
    ("inactdays", "--inactive"),
    ("expire", "--expiredate"),
];

/// What stands in a report in the place of a password.
const REDACTED: &str = "<redacted>";

/// The wanted row. What is `None` stays as it is.
#[derive(Default, PartialEq)]
pub(super) struct Password {
    /// A hash, the password itself if `is_plain`, or empty for none.
    secret: Option<String>,
    is_plain: bool,
    /// Whether a password stays that the user has already.
    is_initial: bool,
    locked: Option<bool>,
    ages: [Option<i64>; 6],
}

impl Password {
    pub(super) fn read(args: &Args) -> Result<Self, ArgumentError> {
        let mut ages = [None; 6];
        for (age, (name, _)) in ages.iter_mut().zip(AGES) {
            // As in Salt: `expire: 0` does not close the account.
            *age = args.integer(name)?.filter(|days| (name, *days) != ("expire", 0));
        }

        let is_empty = args.flag("empty_password", false)?;
        Ok(Self {
            secret: if is_empty { Some(String::new()) } else { args.filled_line("password")? },
            is_plain: !is_empty && args.flag("hash_password", false)?,
            is_initial: !is_empty && !args.flag("enforce_password", true)?,
            locked: args.optional_flag("password_lock")?,
            ages,
        })
    }

    /// Adds to `update` what differs for `user`.
    pub(super) fn compare(
        &self,
        host: &Host,
        user: &str,
        update: &mut Update,
    ) -> Result<(), FunctionError> {
        if *self == Self::default() {
            return Ok(());
        }

        let shadow = host.read_text("/etc/shadow")?.unwrap_or_default();
        let row =
            shadow.lines().find_map(|row| row.strip_prefix(user)?.strip_prefix(':')).unwrap_or("!");

        let mut columns = row.split(':');
        let stored = columns.next().unwrap_or_default();
        let bare = stored.trim_start_matches('!');
        let wanted = match &self.secret {
            Some(_) if self.is_initial && !bare.is_empty() => stored.into(),
            Some(plain) if self.is_plain => hash(host, plain, bare)?,
            Some(hash) => hash.clone(),
            None => stored.into(),
        };

        let is_new =
            wanted != stored && (self.locked.is_none() || wanted.trim_start_matches('!') != bare);
        if is_new && wanted.is_empty() {
            update.add("passwd", "", host.tool("passwd --delete").arg(user));
        } else if is_new {
            update.add(
                "passwd",
                REDACTED,
                host.tool("chpasswd --encrypted").stdin(format!("{user}:{wanted}\n")),
            );
        }

        let then = if is_new { &wanted } else { stored };
        match self.locked {
            Some(true) if !then.starts_with('!') => {
                update.add("password_lock", true, host.tool("usermod --lock").arg(user))
            }
            // usermod does not open an account without a password, and the state then fails.
            Some(false) if then.starts_with('!') => {
                update.add("password_lock", false, host.tool("usermod --unlock").arg(user))
            }
            Some(_) | None => {}
        }

        for ((name, option), age) in AGES.into_iter().zip(self.ages) {
            let found = columns.next().and_then(|days| days.parse().ok()).unwrap_or(-1);
            // A new password moves the date.
            if let Some(days) = age.filter(|days| *days != found || (is_new && name == "date")) {
                update.add(
                    name,
                    days,
                    host.tool("chage").arg(format!("{option}={days}")).arg(user),
                );
            }
        }

        Ok(())
    }
}

/// The hash by the method and with the salt of `stored`, so that an unchanged password gives the
/// same. Otherwise SHA-512 crypt.
fn hash(host: &Host, plain: &str, stored: &str) -> Result<String, FunctionError> {
    let setting =
        stored.strip_prefix('$').and_then(|rest| rest.rsplit_once('$')?.0.split_once('$'));
    let openssl = match setting {
        Some((method @ ("1" | "5" | "6"), salt)) => {
            host.tool("openssl passwd -stdin").args([&format!("-{method}"), "-salt", salt])
        }
        Some(_) | None => host.tool("openssl passwd -stdin -6"),
    };
    host.output(&openssl.stdin(format!("{plain}\n")))
}
