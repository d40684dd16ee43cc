//! The command `saltern key enrolment`, which manages the secrets with which new minions get their
//! keys accepted automatically. The masters receive only a public key derived from each secret.
//!
//! The commands that enrol hosts over SSH use [`MinionToken`] and [`needs_token`].

mod user_data;

use super::duration::parse as parse_duration;
use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{List, Printable};
use saltern_api_types::endpoints::{AddEnrolments, Endpoint, ListEnrolments, RevokeEnrolment};
use saltern_api_types::{ApiErrorCode, KeyView};
use saltern_client::Client;
use saltern_model::enrolment::{Enrolment, EnrolmentRequest, SECRETS_PER_REQUEST_MAX};
use saltern_model::key::KeyState;
use saltern_wire::cast;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::enrolment::{EnrolmentSecret, secret_id_of};
use saltern_wire::id::TokenId;
use saltern_wire::io::{Address, AddressError};
use saltern_wire::{LogicalTime, MinionId, Value};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;
use user_data::UserDataArgs;

/// The lifetime of a [`MinionToken`]. It is issued just before its minion starts, and this limits
/// the harm if the command is killed before it can revoke the token.
const MINION_TOKEN_TTL: Duration = Duration::from_secs(15 * 60);

/// The port of a master's sessions, unless `--master` names another.
const SESSION_PORT_DEFAULT: u16 = 4506;

/// The subcommands of `saltern key enrolment`.
#[derive(Debug, clap::Subcommand)]
pub enum EnrolmentCommand {
    /// Create a token with which new minions are accepted automatically
    ///
    /// Set it as `enrolment_token` in the minion's configuration. The token is printed only once.
    #[command(after_help = "Examples:\n  saltern key enrolment token 'web-*' --uses 20 \
                            --ttl 1d\n  saltern key enrolment token 'web-*' --cloud-init \
                            --grain role=web --highstate")]
    Token {
        /// A glob of the minion ids that may use the token. Keep it narrow, because a minion
        /// chooses its own id and receives the pillar for that id
        minions: String,
        /// The number of minions that may use the token
        #[arg(long, value_name = "N", default_value_t = 1)]
        uses: u32,
        /// How long the token is valid, at most 366d
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
        ttl: Duration,
        #[command(flatten)]
        user_data: UserDataArgs,
    },
    /// Accept new minions automatically if a grain has one of the allowed values
    ///
    /// The minion must list the grain under `autosign_grains` in its configuration.
    #[command(after_help = "Example:\n  saltern key enrolment autosign 'web-*' uuid \
                            /etc/salt/autosign_grains/uuid")]
    Autosign {
        /// A glob of the minion ids that may be accepted
        minions: String,
        /// The name of the grain
        grain: String,
        /// A file with one allowed value per line, as in Salt's autosign_grains_dir
        file: PathBuf,
        /// The number of minions that may use each value [default: unlimited]
        #[arg(long, value_name = "N")]
        uses: Option<u32>,
        /// How long the values are valid [default: until they are revoked]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        ttl: Option<Duration>,
    },
    /// List the enrolment tokens and grain values, without their secrets
    #[command(after_help = "Example:\n  saltern key enrolment list")]
    List,
    /// Revoke an enrolment token or grain value
    ///
    /// Minions that were already accepted with it stay accepted.
    #[command(after_help = "Example:\n  saltern key enrolment revoke 3fa94c07d1e2b568")]
    Revoke {
        /// The id shown by `saltern key enrolment list`
        id: TokenId,
    },
}

/// Runs a `saltern key enrolment` subcommand and returns the exit code. An enrolment is a secret
/// with which a new minion gets its key accepted automatically.
///
/// Fails if the file of grain values is unreadable or empty, if a request fails, or if the output
/// cannot be written.
pub async fn run(command: EnrolmentCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        EnrolmentCommand::Token { minions, uses, ttl, user_data } => {
            // The user data comes first, so that its failure leaves no token behind.
            let token = EnrolmentSecret::from_random(session.client.random_bytes());
            let user_data = user_data.render(&token, session).await?;
            register_token(&token, minions, uses, ttl, &mut session.client).await?;

            if let Some(user_data) = user_data {
                session.screen.show(&user_data)?;
                session.screen.note("This user data contains the token, so keep it private.")?;
                return Ok(0);
            }

            session.screen.show(&EnrolmentTokenPage(token))?;
            session.screen.note(
                "This token is shown only once. Set it as enrolment_token in the minion's \
                 configuration, or in the variable SALTERN_MINION_ENROLMENT_TOKEN.",
            )?;
        }
        EnrolmentCommand::Autosign { minions, grain, file, uses, ttl } => {
            // Each allowed value of the grain acts as a secret with its own public key.
            let keys: Vec<_> = read_grain_values(&file)?
                .iter()
                .map(|value| EnrolmentSecret::from_grain(&grain, value).public_key())
                .collect();

            let template = EnrolmentRequest {
                keys: Vec::new(),
                grain: Some(grain),
                minions,
                uses,
                ttl_ms: ttl.map(cast::millis),
            };

            for chunk in keys.chunks(SECRETS_PER_REQUEST_MAX) {
                let request = EnrolmentRequest { keys: chunk.into(), ..template.clone() };
                session.client.send(AddEnrolments.body(&request)).await?;
            }

            // Print the new enrolments in the order of the file.
            let all = list(session).await?;
            let in_order_of_file =
                keys.iter().filter_map(|key| all.iter().find(|enrolment| enrolment.key == *key));
            let added: Vec<Enrolment> = in_order_of_file.cloned().collect();
            session.screen.show(&enrolment_list(&added))?;
        }
        EnrolmentCommand::List => {
            let all = list(session).await?;
            let if_empty = "There are no enrolment tokens or autosign grain values.";
            session.screen.show_list(&enrolment_list(&all), if_empty)?;
        }
        EnrolmentCommand::Revoke { id } => {
            session.client.send(RevokeEnrolment { id }).await?;
            session
                .screen
                .note(&format!("Revoked {id}. New minions can no longer enrol with it."))?;
        }
    }

    Ok(0)
}

/// An enrolment token that admits one key, and only for one minion id.
pub(super) struct MinionToken(EnrolmentSecret);

impl MinionToken {
    /// Registers a new token for `minion`. Fails if the caller may not enrol minions, or if the
    /// request fails.
    pub(super) async fn issue(minion: &MinionId, client: &mut Client) -> Result<Self, CliError> {
        let token = EnrolmentSecret::from_random(client.random_bytes());

        // An id has no wildcards, so as a glob it matches only itself.
        register_token(&token, minion.to_string(), 1, MINION_TOKEN_TTL, client).await?;
        Ok(Self(token))
    }

    /// Returns the value for the minion's key `enrolment_token`. It must not be printed or logged.
    pub(super) fn text(&self) -> &str {
        self.0.text()
    }

    /// Revokes the token, unless it has been used or has expired. Fails if the request fails.
    pub(super) async fn revoke_if_unused(&self, client: &mut Client) -> Result<(), CliError> {
        let id = secret_id_of(&self.0.public_key());
        match client.send(RevokeEnrolment { id }).await.map_err(CliError::from) {
            Err(error) if error.api_error_code() == Some(ApiErrorCode::NotFound) => Ok(()),
            other => other.map(drop),
        }
    }
}

/// The reason why no enrolment token can get a host's key accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum KeyConflict {
    /// An operator has rejected the host's key.
    #[error(
        "the key of minion {0} was rejected; to allow it again, run `saltern key delete {0}` and \
         repeat this command"
    )]
    Rejected(MinionId),
    /// The cluster knows the id under a key that the host does not have.
    #[error(
        "the cluster has another key for minion {0}; if this host replaces that minion, run \
         `saltern key delete {0}` and repeat this command"
    )]
    OtherKey(MinionId),
}

/// Returns whether a host that runs as `minion` needs a token, given all `keys` of the cluster.
/// `fingerprint` is that of the host's key, or `None` if the host has no key yet.
///
/// Fails if a token would not help.
pub(super) fn needs_token(
    minion: &MinionId,
    fingerprint: Option<Fingerprint>,
    keys: &[KeyView],
) -> Result<bool, KeyConflict> {
    // An id has at most one key that is not denied.
    let owner = keys.iter().find(|key| key.minion == *minion && key.state != KeyState::Denied);
    let Some(owner) = owner else { return Ok(true) };
    if Some(owner.fingerprint) != fingerprint {
        return Err(KeyConflict::OtherKey(minion.clone()));
    }

    match owner.state {
        KeyState::Accepted => Ok(false),
        KeyState::Pending | KeyState::Denied => Ok(true),
        KeyState::Rejected => Err(KeyConflict::Rejected(minion.clone())),
    }
}

/// Parses a value of `--master`, the address at which new minions look for a master. Fails unless
/// `text` is `HOST` or `HOST:PORT`.
pub(super) fn parse_master(text: &str) -> Result<Address, AddressError> {
    Address::parse(text, Some(SESSION_PORT_DEFAULT))
}

/// Registers `token` for the ids that match the glob `minions`. Only its public key is sent.
async fn register_token(
    token: &EnrolmentSecret,
    minions: String,
    uses: u32,
    ttl: Duration,
    client: &mut Client,
) -> Result<(), CliError> {
    let keys = vec![token.public_key()];
    let ttl_ms = Some(cast::millis(ttl));
    let request = EnrolmentRequest { keys, grain: None, minions, uses: Some(uses), ttl_ms };
    client.send(AddEnrolments.body(&request)).await?;
    Ok(())
}

async fn list(session: &mut Session) -> Result<Vec<Enrolment>, CliError> {
    let answer = session.client.send(ListEnrolments).await?;
    session.unwrap_response(answer)
}

/// Reads grain values from `file`, one per line, skipping blank lines and `#` comments. Fails if
/// the file is unreadable or has no values.
fn read_grain_values(file: &Path) -> Result<Vec<String>, CliError> {
    let input_error = |cause: String| CliError::Input { path: file.into(), cause };
    let text = std::fs::read_to_string(file).map_err(|error| input_error(error.to_string()))?;
    let values =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let values: Vec<String> = values.map(str::to_owned).collect();
    if values.is_empty() {
        Err(input_error("the file contains no grain values; write one value per line".into()))
    } else {
        Ok(values)
    }
}

/// A newly created enrolment token, for printing. The default format prints only the token, so that
/// it can be piped.
struct EnrolmentTokenPage(EnrolmentSecret);

impl Printable for EnrolmentTokenPage {
    fn document(&self) -> Value {
        json!({ "id": secret_id_of(&self.0.public_key()), "token": self.0.text() })
    }

    fn text(&self) -> String {
        format!("{}\n", self.0.text())
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["ID", "TOKEN"]);
        table.row([secret_id_of(&self.0.public_key()).to_string(), self.0.text().into()]);
        table
    }
}

fn enrolment_list(enrolments: &[Enrolment]) -> List {
    let mut table = Table::new(&["ID", "SECRET", "MINIONS", "USES LEFT", "EXPIRES"]);
    for Enrolment { id, grain, minions, uses, expires, key: _, created: _ } in enrolments {
        table.row([
            id.to_string(),
            grain.as_ref().map_or_else(|| "token".into(), |grain| format!("grain {grain}")),
            minions.clone(),
            uses.map_or_else(|| "any".into(), |uses| uses.to_string()),
            expires.map_or_else(|| "never".into(), LogicalTime::to_the_second),
        ]);
    }
    List::new(enrolments, table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_needed_only_if_it_can_get_the_key_accepted() {
        let id = MinionId::new("web-1").expect("an id");
        let own = Fingerprint([1; 32]);
        let other = Fingerprint([2; 32]);
        let key = |state, fingerprint| KeyView {
            minion: id.clone(),
            state,
            fingerprint,
            ordinal: None,
            submitted: LogicalTime::from_unix_micros(0),
            source: None,
            decided: None,
            decided_by: None,
            kind: Default::default(),
            parked: None,
        };
        let check = |keys: &[KeyView]| needs_token(&id, Some(own), keys);

        assert_eq!(check(&[]), Ok(true));
        assert_eq!(check(&[key(KeyState::Pending, own)]), Ok(true));
        assert_eq!(check(&[key(KeyState::Denied, other), key(KeyState::Accepted, own)]), Ok(false));

        let rejected = check(&[key(KeyState::Rejected, own)]).expect_err("rejected").to_string();
        assert!(rejected.contains("was rejected; to allow it again, run `saltern key delete"));

        let taken = needs_token(&id, None, &[key(KeyState::Accepted, other)]).expect_err("taken");
        assert!(taken.to_string().starts_with("the cluster has another key for minion web-1; "));
    }
}
