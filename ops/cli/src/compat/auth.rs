//! Salt's external authentication: `-a pam`, with `--username`, `--password` and `-T`.
//!
//! With `-a`, a command signs in as `saltern login` does, and has only the permissions of that
//! login. It ignores API tokens, and the permissions that root has on a master's socket. The login
//! stays in memory unless `-T` stores it.

use super::CommonOptions;
use crate::cli::{CliError, EXIT_DENIED, GlobalOptions, Session, login};
use crate::output::Screen;
use crate::output::style::sanitize;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::endpoints::ShowCaller;
use saltern_api_types::login::Password;
use saltern_client::server::Token;
use saltern_wire::io::Entropy;
use std::sync::Arc;

const HEADING: &str = "External Authentication Options";

/// The options with which `salt`, `salt-run` and `salt-key` sign in.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct AuthOptions {
    /// Sign in with this provider: ldap, pam, oidc, or auto for the first that the master offers
    #[arg(
        short,
        long,
        visible_aliases = ["eauth", "external-auth"],
        value_name = "EAUTH",
        help_heading = HEADING
    )]
    auth: Option<String>,
    /// Store the login for later commands, as `saltern login` does
    #[arg(short = 'T', long, help_heading = HEADING)]
    make_token: bool,
    /// The user name for --auth [default: ask for it]
    #[arg(long, value_name = "USERNAME", help_heading = HEADING)]
    username: Option<String>,
    /// The password for --auth, which other users can see here. Without this option, it is read
    /// from the terminal or from standard input
    #[arg(long, value_name = "PASSWORD", allow_hyphen_values = true, help_heading = HEADING)]
    password: Option<Password>,
}

/// The way in which one command authenticates. The default is not to sign in.
#[derive(Debug, Default)]
pub(super) struct Authentication {
    pub(super) options: AuthOptions,
    /// Whether the command leaves its work running when it succeeds.
    pub(super) is_async: bool,
    /// Whether Salt's message about a refused password names the user. The message of the `salt`
    /// command does not.
    pub(super) names_user: bool,
}

impl Authentication {
    /// Creates the session, and runs `program` with `arguments` in it. Returns the program's exit
    /// code, or 77 if the master refuses the password.
    ///
    /// Fails if the user cannot sign in for another reason, or if `program` fails.
    pub(super) async fn run<A: AsRef<CommonOptions>>(
        &self,
        global: &GlobalOptions,
        entropy: Arc<dyn Entropy>,
        mut screen: Screen,
        arguments: A,
        program: impl AsyncFnOnce(A, &mut Session) -> Result<u8, CliError>,
    ) -> Result<u8, CliError> {
        let AuthOptions { auth, make_token, username, password } = &self.options;
        let has_credentials = username.is_some() || password.is_some();
        if password.is_some() {
            screen.warn("other users can read --password; pass it on standard input instead")?;
        }

        let Some(provider) = auth else {
            if has_credentials || *make_token {
                screen.warn("--username, --password and -T are ignored without --auth")?;
            }
            return program(arguments, &mut Session::new(global.client(entropy)?, screen)).await;
        };

        if !has_credentials && let Some(token) = valid_stored_login(global, &entropy).await? {
            let client = global.client_with(Some(&token), entropy)?;
            return program(arguments, &mut Session::new(client, screen)).await;
        }

        let token = match self.sign_in(provider, global, &entropy, &mut screen).await {
            Err(error) if error.api_error_code() == Some(ApiErrorCode::Denied) => {
                screen.write_data(&self.refusal(arguments.as_ref()))?;
                screen.error(&error.to_string())?;
                return Ok(EXIT_DENIED);
            }
            result => result?,
        };
        let client = global.client_with(Some(&token), Arc::clone(&entropy))?;
        let code = program(arguments, &mut Session::new(client, screen)).await?;

        // An unfinished job still needs the login, and a failed command may have left one.
        if code == 0 && !*make_token && !self.is_async {
            // A failure is harmless: the login expires, and only this process knows its secret.
            let _ = login::end_login(&token, global, entropy).await;
        }
        Ok(code)
    }

    /// Signs in with `provider`, stores the login if `-T` says so, and returns its secret.
    async fn sign_in(
        &self,
        provider: &str,
        global: &GlobalOptions,
        entropy: &Arc<dyn Entropy>,
        screen: &mut Screen,
    ) -> Result<Token, CliError> {
        let path = self.options.make_token.then(|| login::login_file(global)).transpose()?;
        let arguments = login::LoginArguments {
            provider: (provider != "auto").then(|| provider.to_owned()),
            user: self.options.username.clone(),
        };
        let password = self.options.password.clone();
        let new = login::sign_in(arguments, password, global, Arc::clone(entropy), screen).await?;

        if let Some(path) = path {
            login::remember(&path, &new, global, Arc::clone(entropy), screen).await?;
        }
        Token::new(&new.token).ok_or_else(|| {
            CliError::Usage("the master sent a malformed login; check SALTERN_SERVER".into())
        })
    }

    /// Returns the line that Salt prints on standard output for a refused password. The `salt`
    /// command prints it as a JSON string if `common` selects JSON.
    fn refusal(&self, common: &CommonOptions) -> String {
        let message = "Authentication error occurred.";
        match self.options.username.as_deref().filter(|_| self.names_user).map(sanitize) {
            Some(user) => {
                format!("Authentication failure of type \"eauth\" occurred for user {user}.\n")
            }
            None if common.is_json() => common.form().value(&message.into()),
            None => format!("{message}\n"),
        }
    }
}

/// Returns the stored login, or `None` if it is missing, unreadable or no longer valid. Fails if no
/// master can check it.
async fn valid_stored_login(
    global: &GlobalOptions,
    entropy: &Arc<dyn Entropy>,
) -> Result<Option<Token>, CliError> {
    let Ok(Some(token)) = global.stored_login() else { return Ok(None) };
    let mut client = global.client_with(Some(&token), Arc::clone(entropy))?;
    match client.send(ShowCaller).await.map_err(CliError::from) {
        Ok(_) => Ok(Some(token)),
        Err(error) if error.api_error_code() == Some(ApiErrorCode::Denied) => Ok(None),
        Err(error) => Err(error),
    }
}
