//! `saltern enrolment`: secrets with which new minions get their keys accepted. The secrets stay on
//! this machine.

use super::duration::parse as parse_duration;
use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Page, document};
use saltern_wire::Value;
use saltern_wire::access::TokenId;
use saltern_wire::cast;
use saltern_wire::enrolment::{
    Enrolment, EnrolmentRequest, SECRETS_PER_REQUEST_MAX, Secret, id_of,
};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

const PATH: &str = "/v1/enrolments";

/// The verbs.
#[derive(Debug, clap::Subcommand)]
pub enum EnrolmentCommand {
    /// Make a token for the minion's setting enrolment_token, and print it, this once
    #[command(after_help = "Example:\n  saltern enrolment token 'web-*' --uses 20 --ttl 1d")]
    Token {
        /// A glob of the ids that it lets in; a minion gets the pillar of the id that it chooses
        minions: String,
        /// How many minions it lets in
        #[arg(long, default_value_t = 1)]
        uses: u32,
        /// How long it is good for, at most 366d
        #[arg(long, default_value = "1h", value_parser = parse_duration)]
        ttl: Duration,
    },
    /// Accept minions that list a grain under autosign_grains and have one of these values
    #[command(after_help = "Example:\n  saltern enrolment autosign 'web-*' uuid \
                            /etc/salt/autosign_grains/uuid")]
    Autosign {
        /// A glob of the ids that it lets in
        minions: String,
        /// The grain
        grain: String,
        /// Its values, one a line, as in Salt's autosign_grains_dir
        file: PathBuf,
        /// How many minions each value lets in; any number unless given
        #[arg(long)]
        uses: Option<u32>,
        /// How long they are good for; until they are revoked unless given
        #[arg(long, value_parser = parse_duration)]
        ttl: Option<Duration>,
    },
    /// Show the tokens and values there are, without their secrets
    #[command(after_help = "Example:\n  saltern enrolment list")]
    List,
    /// End one at once; minions that it has let in stay
    #[command(after_help = "Example:\n  saltern enrolment revoke 3fa94c07d1e2b568")]
    Revoke {
        /// Its id
        id: TokenId,
    },
}

/// Carries out a verb.
pub async fn run(command: EnrolmentCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        EnrolmentCommand::Token { minions, uses, ttl } => {
            let token = Secret::from_random(session.client.draw());
            let keys = vec![token.public_key()];
            let ttl_ms = Some(cast::millis(ttl));
            let request = EnrolmentRequest { keys, grain: None, minions, uses: Some(uses), ttl_ms };
            session.client.post::<_, Vec<TokenId>>(PATH, &request).await?;
            session.screen.show(&Token(token))?;
            session.screen.note(
                "It is shown once. Give it to the minion as enrolment_token, \
                 or SALTERN_MINION_ENROLMENT_TOKEN.",
            )?;
        }
        EnrolmentCommand::Autosign { minions, grain, file, uses, ttl } => {
            let keys: Vec<_> = values_in(&file)?
                .iter()
                .map(|value| Secret::of_grain(&grain, value).public_key())
                .collect();

            let terms = EnrolmentRequest {
                keys: Vec::new(),
                grain: Some(grain),
                minions,
                uses,
                ttl_ms: ttl.map(cast::millis),
            };

            for some in keys.chunks(SECRETS_PER_REQUEST_MAX) {
                let request = EnrolmentRequest { keys: some.into(), ..terms.clone() };
                session.client.post::<_, Vec<TokenId>>(PATH, &request).await?;
            }

            let all = list(session).await?.0;
            let in_order_of_file =
                keys.iter().filter_map(|key| all.iter().find(|held| held.key == *key));
            session.screen.show(&Enrolments(in_order_of_file.cloned().collect()))?;
        }
        EnrolmentCommand::List => {
            let all = list(session).await?;
            session.screen.show(&all)?;
        }
        EnrolmentCommand::Revoke { id } => {
            session.client.delete::<TokenId>(&format!("{PATH}/{id}")).await?;
            session.screen.note(&format!("{id} lets no more minions in."))?;
        }
    }

    Ok(0)
}

async fn list(session: &mut Session) -> Result<Enrolments, CliError> {
    let answer = session.client.get(PATH, "").await?;
    session.fresh(answer).map(Enrolments)
}

fn values_in(file: &Path) -> Result<Vec<String>, CliError> {
    let refuse = |cause: String| CliError::Input { path: file.into(), cause };
    let text = std::fs::read_to_string(file).map_err(|error| refuse(error.to_string()))?;
    let values =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let values: Vec<String> = values.map(str::to_owned).collect();
    if values.is_empty() {
        Err(refuse("it has no values: write one a line".into()))
    } else {
        Ok(values)
    }
}

/// A token that was made: on stdout alone, so that it can be piped.
struct Token(Secret);

impl Page for Token {
    fn document(&self) -> Value {
        json!({ "id": id_of(&self.0.public_key()), "token": self.0.text() })
    }

    fn nested(&self) -> String {
        format!("{}\n", self.0.text())
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["ID", "TOKEN"]);
        table.row([id_of(&self.0.public_key()).to_string(), self.0.text().into()]);
        table
    }
}

struct Enrolments(Vec<Enrolment>);

impl Page for Enrolments {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        self.table().text()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["ID", "SECRET", "MINIONS", "USES LEFT", "EXPIRES"]);
        for Enrolment { id, grain, minions, uses, expires, key: _ } in &self.0 {
            table.row([
                id.to_string(),
                grain.as_ref().map_or_else(|| "token".into(), |grain| format!("grain {grain}")),
                minions.clone(),
                uses.map_or_else(|| "any".into(), |uses| uses.to_string()),
                expires.map_or_else(|| "never".into(), |expires| expires.to_string()),
            ]);
        }

        if self.0.is_empty() {
            table.note("There is no enrolment token, and no value of a grain.");
        }

        table
    }
}
