//! The part of `user.present` that manages a user's entry in shadow(5): the password, its lock and
//! its ageing.

use super::AccountUpdate;
use crate::{Args, ArgumentError, FunctionError, Host};

/// The password ageing fields, as (state parameter, `chage` option), in the order of their columns
/// in shadow(5).
pub(super) const AGEING_FIELDS: [(&str, &str); 6] = [
    ("date", "--lastday"),
    ("mindays", "--mindays"),
    ("maxdays", "--maxdays"),
    ("warndays", "--warndays"),
    ("inactdays", "--inactive"),
    ("expire", "--expiredate"),
];

/// The placeholder that replaces a password in a state's result.
const REDACTED: &str = "<redacted>";

/// The desired content of a user's shadow(5) entry. A field that is `None` is left unchanged.
#[derive(Default, PartialEq)]
pub(super) struct PasswordSettings {
    /// The password hash, or the password itself if `is_plain` is set. An empty string removes the
    /// password.
    secret: Option<String>,
    /// Whether `secret` is a plain password that has to be hashed.
    is_plain: bool,
    /// Whether `secret` is only set if the user has no password yet.
    is_initial: bool,
    /// Whether the password should be locked.
    locked: Option<bool>,
    /// The password ageing values in days, such as the maximum age, in the order of
    /// [`AGEING_FIELDS`].
    ages: [Option<i64>; 6],
}

impl PasswordSettings {
    pub(super) fn read(args: &Args) -> Result<Self, ArgumentError> {
        let mut ages = [None; 6];
        for (age, (name, _)) in ages.iter_mut().zip(AGEING_FIELDS) {
            // As in Salt, `expire: 0` does not expire the account.
            *age = args.integer(name)?.filter(|days| (name, *days) != ("expire", 0));
        }

        let is_empty = args.flag("empty_password", false)?;
        Ok(Self {
            secret: if is_empty { Some(String::new()) } else { args.non_empty_line("password")? },
            is_plain: !is_empty && args.flag("hash_password", false)?,
            is_initial: !is_empty && !args.flag("enforce_password", true)?,
            locked: args.optional_flag("password_lock")?,
            ages,
        })
    }

    /// Compares these settings with the shadow(5) entry of `user`, and adds the necessary changes
    /// to `update`.
    pub(super) fn compare(
        &self,
        host: &Host,
        user: &str,
        update: &mut AccountUpdate,
    ) -> Result<(), FunctionError> {
        if *self == Self::default() {
            return Ok(());
        }

        let shadow = host.read_text("/etc/shadow")?.unwrap_or_default();

        // Find the user's row, without its name column. A user without a row counts as locked, with
        // no password.
        let row =
            shadow.lines().find_map(|row| row.strip_prefix(user)?.strip_prefix(':')).unwrap_or("!");

        // Determine the desired password field. A leading `!` marks the password as locked.
        let mut columns = row.split(':');
        let stored = columns.next().unwrap_or_default();
        let stored_hash = stored.trim_start_matches('!');
        let desired = match &self.secret {
            // An initial password never replaces an existing one.
            Some(_) if self.is_initial && !stored_hash.is_empty() => stored.into(),
            Some(plain) if self.is_plain => hash_password(host, plain, stored_hash)?,
            Some(hash) => hash.clone(),
            None => stored.into(),
        };

        // If the lock is managed separately, a difference in the `!` alone is not a new password.
        let changes_password = desired != stored
            && (self.locked.is_none() || desired.trim_start_matches('!') != stored_hash);
        if changes_password && desired.is_empty() {
            update.add("passwd", "", host.tool("passwd --delete").arg(user));
        } else if changes_password {
            update.add(
                "passwd",
                REDACTED,
                host.tool("chpasswd --encrypted").stdin(format!("{user}:{desired}\n")),
            );
        }

        // Lock or unlock the password as it will be after the change above.
        let resulting = if changes_password { &desired } else { stored };
        match self.locked {
            Some(true) if !resulting.starts_with('!') => {
                update.add("password_lock", true, host.tool("usermod --lock").arg(user))
            }
            // `usermod` refuses to unlock an account without a password, and the state then fails.
            Some(false) if resulting.starts_with('!') => {
                update.add("password_lock", false, host.tool("usermod --unlock").arg(user))
            }
            Some(_) | None => {}
        }

        // The remaining columns hold the password ageing fields. An empty column counts as -1.
        for ((name, option), age) in AGEING_FIELDS.into_iter().zip(self.ages) {
            let current = columns.next().and_then(|days| days.parse().ok()).unwrap_or(-1);
            // Setting a password also resets the date of the last change, so set the date again.
            if let Some(days) =
                age.filter(|days| *days != current || (changes_password && name == "date"))
            {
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

/// Hashes the password `plain`. If `stored` is an MD5, SHA-256 or SHA-512 crypt hash, its method
/// and salt are reused, so that an unchanged password gives the same hash. Otherwise uses SHA-512
/// crypt with a new salt.
fn hash_password(host: &Host, plain: &str, stored: &str) -> Result<String, FunctionError> {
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
