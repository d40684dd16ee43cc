//! `saltern token`: who may ask the masters for what.

use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Format, Page, document, nested};
use saltern_client::segment;
use saltern_wire::Value;
use saltern_wire::access::{ApiToken, CallPattern, Grant, Role, TokenRecord};
use saltern_wire::api::{ClientToken, NewToken, TokenRequest, WhoAmI};
use saltern_wire::cast;
use std::time::Duration;

/// Verbs over API tokens.
#[derive(Debug, clap::Subcommand)]
pub enum TokenCommand {
    /// Make a token and print it, this once
    #[command(after_help = "Examples:\n  saltern token create ci --role operator --function \
                            'test.*' --function state.apply --target 'web-*' --ttl 30d\n  saltern \
                            token create grafana --role viewer --ttl 366d > grafana.token")]
    Create {
        /// Its name, which stands in the audit log
        name: String,
        /// Its role: viewer, operator or admin
        #[arg(long)]
        role: Role,
        /// Of an operator: a glob of functions that it may run; repeatable
        #[arg(long = "function", value_name = "GLOB")]
        functions: Vec<String>,
        /// Of an operator: a function that it may run with these arguments only, each a regular
        /// expression for the whole argument, as '{function: cmd.run, args: ["systemctl reload
        /// [a-z]+"], kwargs: {timeout: "[0-9]*"}}'; repeatable
        #[arg(long = "call", value_name = "YAML", value_parser = call_pattern)]
        calls: Vec<CallPattern>,
        /// A glob of minions that an operator may reach, and that it or a viewer may read about;
        /// repeatable. A viewer without any reads about all
        #[arg(long = "target", value_name = "GLOB")]
        targets: Vec<String>,
        /// Of an operator: where it may push, as files/base or 'pillar/dev-*'; with + first, also
        /// by force; repeatable
        #[arg(long, value_name = "TREE/GLOB")]
        push: Vec<String>,
        /// How long it is good for, at most 366d
        #[arg(long, default_value = "30d", value_parser = super::duration::parse)]
        ttl: Duration,
    },
    /// Show the tokens there are, without their secrets
    #[command(after_help = "Example:\n  saltern token list -o table")]
    List,
    /// End a token at once
    #[command(after_help = "Example:\n  saltern token revoke ci")]
    Revoke {
        /// Its name or id
        token: String,
    },
    /// Show the caller's identity and permissions
    #[command(after_help = "Example:\n  saltern token whoami")]
    Whoami,
}

/// Carries out a verb.
pub async fn run(command: TokenCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        TokenCommand::Create { name, role, functions, calls, targets, push, ttl } => {
            // Drawn here: the secret never travels, and asking several masters for it makes one
            // token.
            let token = ApiToken::from_random(session.client.draw());
            let brought = Some(ClientToken { id: token.id, public_key: token.public_key() });
            let body = TokenRequest {
                name,
                role,
                functions,
                calls,
                targets,
                push,
                ttl_ms: cast::millis(ttl),
                client_token: brought,
            };

            let answer = session.client.post("/v1/tokens", &body).await?;
            let made: NewToken = session.fresh(answer)?;
            let name = made.record.name.clone();
            let expires = made.record.expires;
            session.screen.show(&Made(NewToken { token: Some(token.text()), ..made }))?;

            if session.screen.format() == Format::Nested {
                session.screen.note(&format!(
                    "This is the token {name}, good until {expires}. \
                     It is shown once: keep it in a file of mode 0600 and name that with \
                     --token-file."
                ))?;
            }
        }
        TokenCommand::List => {
            let answer = session.client.get("/v1/tokens", "").await?;
            let tokens: Vec<TokenRecord> = session.fresh(answer)?;
            session.screen.show(&Tokens(tokens))?;
        }
        TokenCommand::Revoke { token } => {
            let answer = session.client.delete(&format!("/v1/tokens/{}", segment(&token))).await?;
            let gone: TokenRecord = session.fresh(answer)?;
            session
                .screen
                .note(&format!("The token {} ({}) is no longer valid.", gone.name, gone.id))?;
            session.screen.show(&Tokens(vec![gone]))?;
        }
        TokenCommand::Whoami => {
            let answer = session.client.get("/v1/whoami", "").await?;
            let who: WhoAmI = session.fresh(answer)?;
            session.screen.show(&Who(who))?;
        }
    }

    Ok(0)
}

/// What `grant` may run and where it may push, for one cell of a table.
fn rights(grant: &Grant) -> String {
    let pushes = grant.push.iter().map(|pattern| format!("push:{pattern}"));
    grant.runnable().into_iter().chain(pushes).collect::<Vec<_>>().join(",")
}

fn call_pattern(text: &str) -> Result<CallPattern, String> {
    let form = "{function: GLOB, args: [REGEX, …], kwargs: {NAME: REGEX}}";
    serde_saphyr::from_str(text)
        .map_err(|error| format!("{}; write {form}", error.without_snippet()))
}

/// A token that was made: on stdout alone, so that it can be piped.
struct Made(NewToken);

impl Page for Made {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn nested(&self) -> String {
        format!("{}\n", self.0.token.as_deref().unwrap_or_default())
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["TOKEN", "NAME", "EXPIRES"]);
        let token = self.0.token.clone().unwrap_or_default();
        table.row([token, self.0.record.name.clone(), self.0.record.expires.to_string()]);
        table
    }
}

struct Tokens(Vec<TokenRecord>);

impl Page for Tokens {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        let by_name = self.0.iter().map(|token| (token.name.clone(), document(token))).collect();
        nested::text(&Value::Object(by_name), nested::SALT)
    }

    fn table(&self) -> Table {
        let mut table =
            Table::new(&["NAME", "ID", "ROLE", "FUNCTIONS", "TARGETS", "EXPIRES", "MADE BY"]);
        for TokenRecord { id, name, grant, created_by, expires, created: _ } in &self.0 {
            let functions = rights(grant);
            let targets = grant.targets.join(",");
            let role = grant.role.to_string();
            table.row([
                name.clone(),
                id.to_string(),
                role,
                functions,
                targets,
                expires.to_string(),
                created_by.clone(),
            ]);
        }

        table
    }
}

struct Who(WhoAmI);

impl Page for Who {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn nested(&self) -> String {
        nested::text(&self.document(), nested::SALT)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["NAME", "ROLE", "FUNCTIONS", "TARGETS", "EXPIRES"]);
        let WhoAmI { name, grant, token: _, expires } = &self.0;
        let expires = expires.map(|expires| expires.to_string()).unwrap_or_default();
        let functions = rights(grant);
        let targets = grant.targets.join(",");
        table.row([name.clone(), grant.role.to_string(), functions, targets, expires]);
        table
    }
}
