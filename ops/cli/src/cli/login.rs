//! `saltern login` and `saltern logout`: sign in with a company account, and sign out.
//!
//! A login is stored as a private token file, one for each cluster. [`GlobalOptions`] falls back on
//! that file if no token is given. Only the masters decide whether a login has expired.

use super::{CliError, GlobalOptions};
use crate::output::Screen;
use crate::output::style::sanitize;
use saltern_api_types::endpoints::{
    BeginDeviceLogin, Endpoint, ListLoginMethods, LogIn, LogOut, PollDeviceLogin,
};
use saltern_api_types::login::{
    EndedLogin, LoginMethods, LoginRequest, NewLogin, Password, PasswordProvider,
};
use saltern_api_types::{ApiError, ApiErrorCode, DeviceLogin, DevicePoll, DevicePollRequest};
use saltern_client::server::Token;
use saltern_client::{Client, ClientError};
use saltern_system::atomic_file::AtomicFile;
use saltern_system::terminal::prompt_secret;
use saltern_wire::io::Entropy;
use std::fs::{self, DirBuilder};
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The maximum length in bytes of a line of standard input. No provider takes a longer password.
const LINE_BYTES_MAX: u64 = 16 * 1024;

/// The shortest pause between two polls, whatever the provider allows.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The time by which the pause grows when the provider asks for that (RFC 8628, section 3.5).
const SLOW_DOWN_STEP: Duration = Duration::from_secs(5);

/// The arguments of `saltern login`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
With oidc, you confirm a code in a browser on any device. With ldap and pam, the password is read
from the terminal, or from the first line of standard input if that is not a terminal.

The login is stored in ~/.local/state/saltern/logins, or below $XDG_STATE_HOME. Later commands for
the same cluster use it unless they are given a token. This includes salt, salt-run and salt-key.

Examples:
  saltern login
  saltern login --provider ldap --user operator1")]
pub struct LoginArguments {
    /// The provider that checks your identity [default: the first of these that the master offers]
    #[arg(long, value_parser = ["oidc", "ldap", "pam"])]
    pub(crate) provider: Option<String>,
    /// Sign in with this user name and a password
    #[arg(long, short, value_name = "NAME")]
    pub(crate) user: Option<String>,
}

/// The way in which a user signs in.
#[derive(Debug, PartialEq, Eq)]
enum Method {
    /// The device flow of OpenID Connect.
    Device,
    /// A user name and a password.
    Password(PasswordProvider),
}

/// Runs `saltern login` and returns the exit code 0.
///
/// Fails if the sign-in is refused, or if the login cannot be stored. An earlier login is then
/// kept.
pub async fn log_in(
    arguments: LoginArguments,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let path = login_file(global)?;
    let login = sign_in(arguments, None, global, Arc::clone(&entropy), screen).await?;
    remember(&path, &login, global, entropy, screen).await?;

    let NewLogin { name, grant, expires, .. } = login;
    let expires = expires.to_the_second();
    let name = sanitize(&name);
    screen.note(&format!("Signed in as {name} with the role {}, until {expires}.", grant.role))?;
    if global.has_explicit_token() {
        screen.warn(
            "commands use this login only without --token-file, SALTERN_TOKEN_FILE and \
             SALTERN_TOKEN; unset them",
        )?;
    }
    Ok(0)
}

/// Returns the path at which a new login is stored. Fails if the user has no directory for it.
pub(crate) fn login_file(global: &GlobalOptions) -> Result<PathBuf, CliError> {
    let message = "there is no directory for the login; set HOME or XDG_STATE_HOME";
    global.login_file().ok_or_else(|| CliError::Usage(message.into()))
}

/// Signs in, and returns the login without storing it. Asks for the password unless it is given.
///
/// Fails if the credentials cannot be read, if a request fails, or if the master does not offer the
/// provider or refuses the sign-in.
pub(crate) async fn sign_in(
    arguments: LoginArguments,
    password: Option<Password>,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<NewLogin, CliError> {
    let mut client = global.client_with(None, entropy)?;
    let offered: LoginMethods = client.send(ListLoginMethods).await?.value;
    match choose_method(&arguments, &offered)? {
        Method::Device => confirm_in_browser(&mut client, screen).await,
        Method::Password(provider) => {
            let request = read_credentials(provider, arguments.user, password, screen)?;
            Ok(client.send_credentials(LogIn.body(&request)).await?.value)
        }
    }
}

/// Stores `login` at `path`, and ends the login that it replaces. Fails if `login` cannot be
/// stored. A failure to end the earlier login is only a warning.
pub(crate) async fn remember(
    path: &Path,
    login: &NewLogin,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<(), CliError> {
    let replaced = global.stored_login().ok().flatten();
    store(path, &login.token).map_err(|error| file_error(path, &error))?;
    if let Some(token) = replaced
        && let Err(error) = end_login(&token, global, entropy).await
    {
        screen.warn(&format!("your earlier login stays valid until it expires: {error}"))?;
    }
    Ok(())
}

/// Runs `saltern logout` and returns the exit code 0, also if there is no login.
///
/// Fails if no master can end the login. Its file is then kept, so that the command can be
/// repeated.
pub async fn log_out(
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let Some(path) = global.login_file().filter(|path| path.is_file()) else {
        screen.note("You are not signed in to this cluster.")?;
        return Ok(0);
    };

    let note = match global.stored_login() {
        Ok(Some(token)) => match end_login(&token, global, entropy).await? {
            Some(ended) => format!("Signed out {}.", sanitize(&ended.name)),
            None => "Removed the login, which had already ended.".to_owned(),
        },
        Ok(None) | Err(_) => "Removed an unreadable login, without telling the masters.".to_owned(),
    };

    fs::remove_file(&path).map_err(|error| file_error(&path, &error))?;
    screen.note(&note)?;
    Ok(0)
}

/// Ends the login with the secret `token` on the masters. Returns `None` if it had already ended.
pub(crate) async fn end_login(
    token: &Token,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
) -> Result<Option<EndedLogin>, CliError> {
    match global.client_with(Some(token), entropy)?.send(LogOut).await {
        Ok(ended) => Ok(Some(ended.value)),
        Err(ClientError::Refused { failure }) if failure.code == ApiErrorCode::Denied => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the first of the `offered` methods that fits `arguments`. Fails if there is none.
fn choose_method(arguments: &LoginArguments, offered: &LoginMethods) -> Result<Method, CliError> {
    let is_wanted = |name: &str| arguments.provider.as_deref().is_none_or(|wanted| wanted == name);
    if offered.oidc && is_wanted("oidc") && arguments.user.is_none() {
        return Ok(Method::Device);
    }

    // The holder of an API token has no need to sign in.
    let mut names = Vec::from_iter(offered.oidc.then_some("oidc without a user name"));
    for provider in offered.password.iter().filter(|each| **each != PasswordProvider::Token) {
        if is_wanted(provider.as_str()) {
            return Ok(Method::Password(*provider));
        }
        names.push(provider.as_str());
    }

    if names.is_empty() {
        let message = "this master has no identity provider; use an API token, or ask an admin to \
                       set auth_ldap, auth_pam or auth_oidc";
        return Err(CliError::Usage(message.into()));
    }
    Err(CliError::Usage(format!(
        "this master does not offer that way of signing in; use the provider {}",
        names.join(", or ")
    )))
}

/// Asks for the name and the password, unless they are given. Without a terminal, reads the
/// password from standard input.
fn read_credentials(
    provider: PasswordProvider,
    user: Option<String>,
    password: Option<Password>,
    screen: &mut Screen,
) -> Result<LoginRequest, CliError> {
    let unreadable = |error: io::Error| CliError::Input {
        path: "standard input".into(),
        cause: error.to_string(),
    };
    let has_terminal = io::stdin().is_terminal();

    let user = match user {
        Some(user) => user,
        None if has_terminal => {
            screen.prompt(&format!("User name ({provider}): "))?;
            read_line().map_err(unreadable)?
        }
        None => {
            let message = "cannot ask for the user name without a terminal; pass --user NAME, or \
                           --username NAME to a Salt command";
            return Err(CliError::Usage(message.into()));
        }
    };

    let password = if let Some(password) = password {
        Ok(password)
    } else if has_terminal {
        prompt_secret("Password: ").map(|typed| Password::from(typed.as_str()))
    } else {
        read_line().map(Password::from)
    };
    Ok(LoginRequest { provider, user, password: password.map_err(unreadable)? })
}

/// Reads one line of standard input, and returns it without the line break.
fn read_line() -> io::Result<String> {
    let mut line = String::new();
    io::stdin().lock().take(LINE_BYTES_MAX).read_line(&mut line)?;
    line.truncate(line.trim_end_matches(['\r', '\n']).len());
    Ok(line)
}

/// Shows a code, and waits until the user has confirmed it on the provider's page.
///
/// Fails if the sign-in is refused, or if the code expires first.
async fn confirm_in_browser(
    client: &mut Client,
    screen: &mut Screen,
) -> Result<NewLogin, CliError> {
    let device: DeviceLogin = client.send_credentials(BeginDeviceLogin).await?.value;
    let page = sanitize(&device.verification_uri_complete.unwrap_or(device.verification_uri));
    let code = sanitize(&device.user_code);
    screen.note(&format!("Open this page in a browser, and confirm the code {code}:\n  {page}"))?;

    let request = DevicePollRequest { device_code: device.device_code };
    let mut interval = Duration::from_millis(device.interval_ms).max(POLL_INTERVAL_MIN);
    let mut remaining = Duration::from_millis(device.expires_in_ms);
    while !remaining.is_zero() {
        tokio::time::sleep(interval).await;
        remaining = remaining.saturating_sub(interval);

        let response = client.send_credentials(PollDeviceLogin.body(&request)).await;
        match response.map(|response| response.value) {
            Ok(DevicePoll::Complete { login }) => return Ok(*login),
            Ok(DevicePoll::Pending) => {}
            Ok(DevicePoll::SlowDown) => interval += SLOW_DOWN_STEP,
            Err(error) if error.may_pass() => {
                screen.warn(&format!("still waiting: {error}"))?;
                interval += SLOW_DOWN_STEP;
            }
            Err(error) => return Err(error.into()),
        }
    }

    let message = format!("the code {code} was not confirmed in time; run `saltern login` again");
    Err(ClientError::Refused { failure: ApiError::new(ApiErrorCode::Denied, message) }.into())
}

/// Replaces the file at `path` atomically with one that holds `token`.
fn store(path: &Path, token: &str) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;

    // A temporary file has the mode 0600 from the start.
    let mut new = AtomicFile::random_in(dir)?;
    writeln!(new.file(), "{token}")?;
    new.commit(path)?;
    Ok(())
}

fn file_error(path: &Path, error: &io::Error) -> CliError {
    CliError::Output(io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use PasswordProvider::{Ldap, Token};

    #[test]
    fn the_method_is_one_that_the_master_offers() {
        let choose = |provider: Option<&str>, user: Option<&str>, offered: &LoginMethods| {
            let arguments =
                LoginArguments { provider: provider.map(Into::into), user: user.map(Into::into) };
            choose_method(&arguments, offered).map_err(|error| error.to_string())
        };
        let both = LoginMethods { password: vec![Ldap, Token], oidc: true };
        let neither = LoginMethods { password: vec![Token], oidc: false };

        assert_eq!(choose(None, None, &both), Ok(Method::Device));
        assert_eq!(choose(None, Some("operator1"), &both), Ok(Method::Password(Ldap)));
        assert_eq!(choose(Some("ldap"), None, &both), Ok(Method::Password(Ldap)));
        assert!(choose(Some("pam"), None, &both).unwrap_err().contains("does not offer that way"));
        assert!(choose(None, None, &neither).unwrap_err().contains("has no identity provider"));
    }
}
