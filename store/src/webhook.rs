//! The commands that change webhooks, and the form in which the replicated state stores one.
//!
//! A webhook's secret is encrypted before it is proposed, like a pillar secret.

use crate::pillar::{SealedSecret, SealedValue};
use saltern_model::secret::{SecretReaders, SecretRecord};
use saltern_model::webhook::{Webhook, WebhookKind};
use saltern_wire::codec::Encoded;
use saltern_wire::opaque::Opaque;
use serde::{Deserialize, Serialize};

/// A command that changes a webhook, or sends an event for one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum WebhookCommand {
    /// Creates a webhook. Refused if its secret was encrypted under a state secret (the cluster's
    /// encryption secret) that has since been replaced.
    Create {
        /// The webhook's name.
        name: String,
        /// The way in which senders are authenticated.
        kind: WebhookKind,
        /// The tag of the webhook's events.
        tag_prefix: String,
        /// The encrypted secret.
        secret: SealedValue,
        /// Whether to replace a webhook of the same name. Its delivery ids are retained.
        replace: bool,
    },
    /// Deletes a webhook.
    Delete {
        /// The webhook's name.
        name: String,
    },
    /// Sends the event of a request that a master has authenticated, unless the webhook remembers
    /// the delivery id. The reply has the event's id.
    Deliver {
        /// The webhook's name.
        name: String,
        /// The version of the webhook that authenticated the request. The command is refused if the
        /// webhook has since been replaced.
        version: u64,
        /// The request's delivery id, if it has one.
        delivery: Option<DeliveryDigest>,
        /// The text to append to the webhook's tag prefix, after a slash. It may be empty.
        suffix: String,
        /// The event's data.
        data: Opaque,
    },
}

/// The digest of the id that a sender gives to a delivery, and repeats when it retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryDigest(#[serde(with = "serde_bytes")] pub(crate) [u8; 16]);

impl DeliveryDigest {
    /// Hashes the id that a webhook's sender gave to one request, so that a repeated request can be
    /// recognised by a value of fixed size.
    pub fn of(id: &[u8]) -> Self {
        let hash = blake3::hash(id);
        Self(std::array::from_fn(|at| hash.as_bytes()[at]))
    }
}

/// A webhook as the replicated state stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredWebhook {
    /// The webhook's public description.
    pub webhook: Webhook,
    /// The log index at which the webhook was created or last replaced.
    pub version: u64,
    /// The encrypted secret.
    pub(crate) secret: SealedValue,
    /// The number of delivery ids that the webhook has ever stored.
    pub(crate) delivery_ids: u64,
}

impl Encoded for StoredWebhook {
    const KIND: u8 = 142;
}

impl StoredWebhook {
    /// Returns the webhook's secret in the form of a pillar secret that no minion may read, which
    /// is the form that masters decrypt.
    pub fn sealed_secret(&self) -> SealedSecret {
        let record = SecretRecord {
            name: format!("webhook {}", self.webhook.name),
            readers: SecretReaders::default(),
            set: self.webhook.created,
            by: self.webhook.created_by.clone(),
        };
        SealedSecret { record, value: self.secret.clone() }
    }
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-stored-webhook" => StoredWebhook);
