//! `saltern token`: manages API tokens, which identify callers and limit their permissions.

use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Format, List, Printable, document, nested};
use saltern_api_types::endpoints::{CreateToken, Endpoint, ListTokens, RevokeToken, ShowCaller};
use saltern_api_types::{ClientToken, NewToken, TokenRequest, WhoAmI};
use saltern_model::access::{ApiToken, CallPattern, Role, TokenRecord};
use saltern_wire::{LogicalTime, Value, cast};
use std::time::Duration;

/// The subcommands of `saltern token`.
#[derive(Debug, clap::Subcommand)]
#[expect(clippy::large_enum_variant, reason = "a process parses only one command")]
pub enum TokenCommand {
    /// Create an API token
    ///
    /// The token is printed only once.
    #[command(after_help = "Examples:\n  saltern token create ci --role operator --function \
                            'test.*' --function state.apply --target 'web-*' --ttl 30d\n  saltern \
                            token create grafana --role viewer --ttl 366d > grafana.token")]
    Create {
        /// The token's name, which appears in the audit log
        name: String,
        /// The token's role: viewer, operator or admin
        #[arg(long)]
        role: Role,
        /// Allow an operator token to run the functions that match this glob; may be repeated
        #[arg(long = "function", value_name = "GLOB")]
        functions: Vec<String>,
        /// Allow an operator token to run a function only with matching arguments; may be repeated.
        /// Each pattern is a regular expression that must match an entire argument, as in
        /// '{function: cmd.run, args: ["systemctl reload [a-z]+"], kwargs: {timeout: "[0-9]*"}}'
        #[arg(long = "call", value_name = "YAML")]
        calls: Vec<CallPattern>,
        /// Allow the token to read the data of minions that match this glob, and an operator token
        /// to run jobs on them; may be repeated. Without this option, a viewer token can read all
        /// minions
        #[arg(long = "target", value_name = "GLOB")]
        targets: Vec<String>,
        /// Allow an operator token to push to these environments, such as files/base or
        /// 'pillar/dev-*'; may be repeated. A leading + also allows forced pushes
        #[arg(long, value_name = "TREE/GLOB")]
        push: Vec<String>,
        /// Allow an operator token to send events whose tags match this glob; may be repeated
        #[arg(long = "event", value_name = "GLOB")]
        events: Vec<String>,
        /// Allow an operator token to accept, reject and delete the keys of matching minions with
        /// wheel functions; may be repeated
        #[arg(long = "minion-key", value_name = "GLOB")]
        keys: Vec<String>,
        /// Allow an operator token to request URLs with this prefix through the runner http.query;
        /// may be repeated
        #[arg(long = "url-prefix", value_name = "PREFIX")]
        urls: Vec<String>,
        /// Allow an operator token to start the runners that match this glob; may be repeated.
        /// Runners that only read need no permission
        #[arg(long = "runner", value_name = "GLOB")]
        runners: Vec<String>,
        /// Allow an operator token to plan, create, record and start the machines whose names
        /// match this glob; may be repeated
        #[arg(long = "create-machine", value_name = "GLOB")]
        create_machines: Vec<String>,
        /// Allow an operator token to destroy, prune, forget and stop the machines whose names
        /// match this glob; may be repeated
        #[arg(long = "destroy-machine", value_name = "GLOB")]
        destroy_machines: Vec<String>,
        /// How long the token is valid, at most 366d
        #[arg(
            long,
            value_name = "DURATION",
            default_value = "30d",
            value_parser = super::duration::parse
        )]
        ttl: Duration,
    },
    /// List the API tokens, without their secrets
    #[command(after_help = "Example:\n  saltern token list")]
    List,
    /// Revoke an API token immediately
    #[command(after_help = "Example:\n  saltern token revoke ci")]
    Revoke {
        /// The token's name or id
        token: String,
    },
    /// Show who you are authenticated as, and your permissions
    #[command(after_help = "Example:\n  saltern token whoami")]
    Whoami,
}

impl TokenCommand {
    /// Returns whether the command only reads, and exits by itself.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::List | Self::Whoami)
    }
}

/// Runs a `saltern token` subcommand and returns the exit code 0.
///
/// Fails if the request fails or output cannot be written.
pub async fn run(command: TokenCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        TokenCommand::Create {
            name,
            role,
            functions,
            calls,
            targets,
            push,
            events,
            keys,
            urls,
            runners,
            create_machines,
            destroy_machines,
            ttl,
        } => {
            // The token is generated here, and only its public key is sent. The secret thus never
            // crosses the network, and a retry at another master creates no second token.
            let token = ApiToken::from_random(session.client.random_bytes());
            let client_token = Some(ClientToken { id: token.id, public_key: token.public_key() });
            let body = TokenRequest {
                name,
                role,
                functions,
                calls,
                targets,
                push,
                events,
                keys,
                urls,
                runners,
                create_machines,
                destroy_machines,
                ttl_ms: cast::millis(ttl),
                client_token,
            };

            let response = session.client.send(CreateToken.body(&body)).await?;
            let created: NewToken = session.unwrap_response(response)?;
            let name = created.record.name.clone();
            let expires = created.record.expires.to_the_second();
            session
                .screen
                .show(&CreatedTokenOutput(NewToken { token: Some(token.text()), ..created }))?;

            if session.screen.format() == Format::Text {
                session.screen.note(&format!(
                    "Created token {name}, which expires at {expires}. It is shown only once: \
                     save it in a file with mode 0600, and pass that file with --token-file."
                ))?;
            }
        }
        TokenCommand::List => {
            let response = session.client.send(ListTokens).await?;
            let tokens: Vec<TokenRecord> = session.unwrap_response(response)?;
            let if_empty = "There are no API tokens. Create one with `saltern token create`.";
            session.screen.show_list(&token_list(&tokens), if_empty)?;
        }
        TokenCommand::Revoke { token } => {
            let response = session.client.send(RevokeToken { id: token }).await?;
            let revoked: TokenRecord = session.unwrap_response(response)?;
            session.screen.note(&format!("Revoked token {} ({}).", revoked.name, revoked.id))?;
            if revoked.grant.role == Role::Admin {
                session.screen.note("All unused join tokens are now invalid too.")?;
            }
            session.screen.note(
                "This does not undo its changes. If it has leaked, see runbook/leaked-token.md in \
                 the documentation.",
            )?;
            session.screen.show(&token_list(&[revoked]))?;
        }
        TokenCommand::Whoami => {
            let response = session.client.send(ShowCaller).await?;
            let identity: WhoAmI = session.unwrap_response(response)?;
            session.screen.show(&WhoAmIOutput(identity))?;
        }
    }

    Ok(0)
}

/// The output of `token create`. The default format prints only the token, so that it can be piped.
struct CreatedTokenOutput(NewToken);

impl Printable for CreatedTokenOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
        format!("{}\n", self.0.token.as_deref().unwrap_or_default())
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["TOKEN", "NAME", "EXPIRES"]);
        let token = self.0.token.clone().unwrap_or_default();
        table.row([token, self.0.record.name.clone(), self.0.record.expires.to_the_second()]);
        table
    }
}

fn token_list(tokens: &[TokenRecord]) -> List {
    let mut table =
        Table::new(&["NAME", "ID", "ROLE", "FUNCTIONS", "TARGETS", "EXPIRES", "CREATED BY"])
            .with_wide_column("FUNCTIONS")
            .with_wide_column("TARGETS");
    for TokenRecord { id, name, grant, created_by, expires, .. } in tokens {
        table.row([
            name.clone(),
            id.to_string(),
            grant.role.to_string(),
            grant.permissions().join(","),
            grant.all_targets().join(","),
            expires.to_the_second(),
            created_by.clone(),
        ]);
    }
    List::new(tokens, table)
}

/// The output of `token whoami`.
struct WhoAmIOutput(WhoAmI);

impl Printable for WhoAmIOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
        let mut fields = self.document();
        if let Some(expires) = self.0.expires {
            fields["expires"] = expires.to_the_second().into();
        }
        nested::text(&fields, nested::SALT)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["NAME", "ROLE", "FUNCTIONS", "TARGETS", "EXPIRES"]);
        let WhoAmI { name, grant, expires, .. } = &self.0;
        let expires = expires.map(LogicalTime::to_the_second).unwrap_or_default();
        let functions = grant.permissions().join(",");
        let targets = grant.all_targets().join(",");
        table.row([name.clone(), grant.role.to_string(), functions, targets, expires]);
        table
    }
}
