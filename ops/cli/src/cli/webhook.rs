//! `saltern event webhook create|list|delete`: manages the webhooks that turn HTTP requests into
//! events.
//!
//! A generated secret is printed once. No master ever returns a secret.

use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{List, Printable, document, nested};
use saltern_api_types::endpoints::{CreateWebhook, DeleteWebhook, Endpoint, ListWebhooks};
use saltern_api_types::event::CreateWebhookRequest;
use saltern_model::webhook::{Webhook, WebhookKind};
use saltern_wire::Value;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

/// The subcommands of `saltern event webhook`.
#[derive(Debug, clap::Subcommand)]
pub enum WebhookCommand {
    /// Create a webhook, and print its secret
    ///
    /// Each authenticated POST request to /hook/NAME on any master then becomes an event. The
    /// secret is printed only this once.
    #[command(after_help = "Example:\n  saltern event webhook create shop --kind github \
                            --tag-prefix salt/github/shop")]
    Create {
        /// The name of the webhook, which is part of its URL
        name: String,
        /// How the sender proves that it knows the secret: github, gitlab or bearer
        #[arg(long, value_name = "KIND")]
        kind: WebhookKind,
        /// The tag of the webhook's events, under salt/. The default is salt/netapi/hook/NAME
        #[arg(long, value_name = "TAG")]
        tag_prefix: Option<String>,
        /// Read the secret from standard input instead of generating one
        #[arg(long)]
        secret_stdin: bool,
        /// Replace the secret, the kind and the tag prefix of an existing webhook
        #[arg(long)]
        replace: bool,
    },
    /// List webhooks, without their secrets
    #[command(after_help = "Example:\n  saltern event webhook list")]
    List,
    /// Delete a webhook
    #[command(after_help = "Example:\n  saltern event webhook delete shop")]
    Delete {
        /// The name of the webhook
        name: String,
    },
}

/// A webhook that was just created.
#[derive(Serialize, JsonSchema)]
pub struct NewWebhook {
    /// The webhook.
    webhook: Webhook,
    /// The generated secret. It is absent if the secret came from standard input.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret: Option<String>,
}

/// Runs a `saltern event webhook` subcommand and returns the exit code 0.
///
/// Fails if the secret cannot be read, the operator declines a deletion, a request fails, or output
/// cannot be written.
pub async fn run(command: WebhookCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        WebhookCommand::Create { name, kind, tag_prefix, secret_stdin, replace } => {
            let secret = if secret_stdin {
                super::secret::read_value(&name)?
            } else {
                let bytes = session.client.random_bytes::<32>();
                bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
            };

            let request = CreateWebhookRequest { name, kind, secret, tag_prefix, replace };
            let response = session.client.send(CreateWebhook.body(&request)).await?;
            let webhook = session.unwrap_response(response)?;
            let secret = (!secret_stdin).then_some(request.secret);
            session.screen.show(&NewWebhook { webhook, secret })?;
        }
        WebhookCommand::List => {
            let response = session.client.send(ListWebhooks).await?;
            let webhooks: Vec<Webhook> = session.unwrap_response(response)?;
            let if_empty = "There are no webhooks. Create one with `saltern event webhook create`.";
            session.screen.show_list(&List::new(&webhooks, webhooks_table(&webhooks)), if_empty)?;
        }
        WebhookCommand::Delete { name } => {
            session.confirm(&format!("This permanently deletes the webhook {name}."))?;
            let response = session.client.send(DeleteWebhook { name }).await?;
            let name: String = session.unwrap_response(response)?;
            session.screen.note(&format!("Deleted webhook {name}."))?;
        }
    }

    Ok(0)
}

impl Printable for NewWebhook {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        let mut fields = describe(&self.webhook);
        if let Some(secret) = &self.secret {
            fields["secret"] = json!(secret);
        }
        nested::entry(&self.webhook.name, &fields, nested::ORDERED)
    }

    fn table(&self) -> Table {
        let Webhook { name, kind, tag_prefix, .. } = &self.webhook;
        let secret = self.secret.clone().unwrap_or_default();
        let mut table = Table::new(&["PATH", "KIND", "TAG PREFIX", "SECRET"]);
        table.row([format!("/hook/{name}"), kind.to_string(), tag_prefix.clone(), secret]);
        table
    }
}

fn webhooks_table(webhooks: &[Webhook]) -> Table {
    let mut table =
        Table::new(&["NAME", "KIND", "TAG PREFIX", "EVENTS", "LAST EVENT", "CREATED", "BY"]);
    for webhook in webhooks {
        table.row([
            webhook.name.clone(),
            webhook.kind.to_string(),
            webhook.tag_prefix.clone(),
            webhook.events.to_string(),
            last_event(webhook),
            webhook.created.to_the_second(),
            webhook.created_by.clone(),
        ]);
    }
    table
}

/// Returns the fields that the sender of `webhook` and the author of a rule need.
fn describe(webhook: &Webhook) -> Value {
    let Webhook { name, kind, tag_prefix, .. } = webhook;
    json!({ "path": format!("/hook/{name}"), "kind": kind, "tag prefix": tag_prefix })
}

fn last_event(webhook: &Webhook) -> String {
    match webhook.last_event.zip(webhook.last_delivery) {
        Some((id, time)) => format!("{id} at {}", time.to_the_second()),
        None => "none".into(),
    }
}
