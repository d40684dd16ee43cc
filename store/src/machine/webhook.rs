//! Webhooks, and the events that they send.
//!
//! The master that receives a request authenticates it. The state machine checks that the webhook
//! is still the same, and decides whether the delivery id is new. A request that is repeated at
//! another master therefore sends no second event.

use super::{ApplyError, Transaction, event};
use crate::command::{CommandError, Reply};
use crate::table::{meta, webhook};
use crate::webhook::{DeliveryDigest, StoredWebhook, WebhookCommand};
use saltern_model::access::Actor;
use saltern_model::audit::AuditTarget;
use saltern_model::refusal::WebhookRefusal;
use saltern_model::webhook::{
    WEBHOOKS_MAX, Webhook, check_name, check_tag_prefix, prefixes_overlap,
};
use saltern_wire::event::{Cursor, Origin, check_custom_tag};
use saltern_wire::opaque::Opaque;

/// Applies a command that creates or deletes a webhook, or sends an event for one.
///
/// Fails if an argument is invalid, if the webhook is missing or already exists, or if there are
/// too many webhooks.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &WebhookCommand,
    actor: Option<&Actor>,
) -> Result<Reply, ApplyError> {
    match command {
        WebhookCommand::Create { name, kind, tag_prefix, secret, replace } => {
            let webhook = Webhook {
                name: name.clone(),
                kind: *kind,
                tag_prefix: tag_prefix.clone(),
                created: tx.time,
                created_by: event::sender_name(tx, actor),
                events: 0,
                last_event: None,
                last_delivery: None,
            };
            let secret = secret.clone();
            let row = StoredWebhook { webhook, version: tx.log_index, secret, delivery_ids: 0 };
            create(tx, row, *replace)
        }
        WebhookCommand::Delete { name } => {
            require(tx, name)?;
            webhook::delete(&mut tx.overlay, name);
            Ok(Reply::Done)
        }
        WebhookCommand::Deliver { name, version, delivery, suffix, data } => {
            let row = require(tx, name)?;
            if row.version != *version {
                return Err(WebhookRefusal::Replaced { name: name.clone() }.into());
            }
            deliver(tx, row, *delivery, suffix, data)
        }
    }
}

/// Returns the action and the target of `command` for the audit log.
pub(super) fn describe(command: &WebhookCommand) -> (&'static str, AuditTarget) {
    match command {
        WebhookCommand::Create { name, kind, tag_prefix, replace, .. } => (
            if *replace { "webhook.replace" } else { "webhook.create" },
            AuditTarget::Webhook {
                name: name.clone(),
                kind: kind.to_string(),
                tag_prefix: tag_prefix.clone(),
            },
        ),
        WebhookCommand::Delete { name } => ("webhook.delete", AuditTarget::name(name)),
        WebhookCommand::Deliver { name, .. } => ("webhook.deliver", AuditTarget::name(name)),
    }
}

/// Stores the webhook in `row`. With `replace`, it replaces a webhook of the same name, and keeps
/// the delivery ids and statistics of that webhook.
fn create(
    tx: &mut Transaction<'_>,
    mut row: StoredWebhook,
    replace: bool,
) -> Result<Reply, ApplyError> {
    let name = row.webhook.name.clone();
    check_name(&name).map_err(WebhookRefusal::Invalid)?;
    check_tag_prefix(&row.webhook.tag_prefix).map_err(WebhookRefusal::Invalid)?;

    // Reject a secret encrypted under an earlier state secret, which a removed master may know.
    if row.secret.epoch != meta::secrets(&tx.overlay)?.epoch {
        return Err(WebhookRefusal::SecretOutdated { name }.into());
    }

    // The sender of one webhook must not be able to imitate another.
    let all = webhook::all(&tx.overlay)?;
    let prefix = &row.webhook.tag_prefix;
    let mut others = all.iter().map(|stored| &stored.webhook).filter(|other| other.name != name);
    if let Some(other) = others.find(|other| prefixes_overlap(&other.tag_prefix, prefix)) {
        return Err(WebhookRefusal::PrefixOverlaps {
            prefix: prefix.clone(),
            other_prefix: other.tag_prefix.clone(),
            other: other.name.clone(),
        }
        .into());
    }

    match all.iter().find(|stored| stored.webhook.name == name) {
        Some(before) if replace => {
            row.delivery_ids = before.delivery_ids;
            row.webhook.events = before.webhook.events;
            row.webhook.last_event = before.webhook.last_event;
            row.webhook.last_delivery = before.webhook.last_delivery;
        }
        Some(_) => {
            return Err(WebhookRefusal::Exists { name }.into());
        }
        None if all.len() >= WEBHOOKS_MAX => {
            return Err(WebhookRefusal::TooMany.into());
        }
        None => {}
    }

    webhook::put(&mut tx.overlay, &row);
    Ok(Reply::Done)
}

/// Sends the event of one request, unless the webhook `row` remembers its delivery id.
fn deliver(
    tx: &mut Transaction<'_>,
    mut row: StoredWebhook,
    delivery: Option<DeliveryDigest>,
    suffix: &str,
    data: &Opaque,
) -> Result<Reply, ApplyError> {
    let prefix = &row.webhook.tag_prefix;
    let tag = if suffix.is_empty() { prefix.clone() } else { format!("{prefix}/{suffix}") };
    check_custom_tag(&tag).map_err(CommandError::Event)?;

    if let Some(digest) = delivery {
        if let Some(revision) = webhook::delivery(&tx.overlay, &row.webhook.name, digest)? {
            return Ok(Reply::Sent { event: Cursor { revision, position: 0 }, repeated: true });
        }
        webhook::put_delivery(&mut tx.overlay, &mut row, digest, tx.log_index)?;
    }

    let event = event::send_alone(tx, tag, data.clone(), Origin::Webhook(row.webhook.name.clone()));
    row.webhook.events += 1;
    row.webhook.last_event = Some(event);
    row.webhook.last_delivery = Some(tx.time);
    webhook::put(&mut tx.overlay, &row);
    Ok(Reply::Sent { event, repeated: false })
}

/// Returns the webhook `name`. Fails if the name is invalid or there is no such webhook.
fn require(tx: &Transaction<'_>, name: &str) -> Result<StoredWebhook, ApplyError> {
    check_name(name).map_err(WebhookRefusal::Invalid)?;
    let missing = || CommandError::Webhook(WebhookRefusal::NotFound { name: name.to_owned() });
    Ok(webhook::get(&tx.overlay, name)?.ok_or_else(missing)?)
}
