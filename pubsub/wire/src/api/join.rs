//! How a machine becomes a master: the token that an operator makes, what the machine asks with it,
//! and what it is given.

use crate::codec::encode;
use crate::crypto::{Fingerprint, Identity, PublicKey, Signature, SignatureError, Signed};
use crate::id::{ClusterId, MasterId};
use crate::io::Address;
use crate::master::{Certificate, Endpoints, MasterList};
use crate::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The body of a request for a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// How long it is good for, in milliseconds; at most 7 days.
    pub ttl_ms: u64,
    /// How many masters may use it.
    pub uses: u32,
}

/// A join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinTokenView {
    /// Give this to `saltern-master join`. Shown once.
    pub token: String,
    /// When it ends.
    pub expires: LogicalTime,
}

/// What a join token holds, before it is written as base64url of its encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// API addresses of masters.
    pub addresses: Vec<Address>,
    /// Whom to believe.
    pub ca_fingerprint: Fingerprint,
    /// Proves the right to join. The truth holds its hash only.
    pub secret: JoinSecret,
}

/// The secret half of a join token: 32 hexadecimal digits, never printed by `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct JoinSecret(pub String);

impl std::fmt::Debug for JoinSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JoinSecret(…)")
    }
}

impl crate::codec::Encoded for JoinToken {
    const KIND: u8 = 50;
}

/// A machine that wants to become a master, as it describes itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Joiner {
    /// Its name.
    pub name: String,
    /// Its identity.
    pub public_key: PublicKey,
    /// Where it will be reached.
    pub endpoints: Endpoints,
    /// Region label.
    pub region: String,
    /// Zone label.
    pub zone: String,
    /// Its feature level.
    pub level: u32,
}

impl crate::codec::Encoded for Joiner {
    const KIND: u8 = 51;
}

/// The body of a join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The token's secret.
    pub secret: JoinSecret,
    /// Who wants to join.
    pub joiner: Joiner,
    /// Made with the joiner's key, over the secret and the joiner: a public key alone proves no
    /// identity.
    pub signature: Signature,
}

impl JoinRequest {
    /// Signed with `identity`, whose public half `joiner` names.
    pub fn new(secret: JoinSecret, joiner: Joiner, identity: &Identity) -> Self {
        let signature = identity.sign(JOIN_CONTEXT, &statement(&secret, &joiner));
        Self { secret, joiner, signature }
    }

    /// The joiner, if it holds the key that it names.
    pub fn verify(&self) -> Result<&Joiner, SignatureError> {
        let statement = statement(&self.secret, &self.joiner);
        self.joiner.public_key.verify(JOIN_CONTEXT, &statement, &self.signature)?;
        Ok(&self.joiner)
    }
}

/// The sort of statement that a joiner signs.
const JOIN_CONTEXT: &str = "saltern join";

/// What a joiner signs: BLAKE3 of the secret (32 bytes), then itself.
fn statement(secret: &JoinSecret, joiner: &Joiner) -> Vec<u8> {
    [blake3::hash(secret.0.as_bytes()).as_bytes().as_slice(), &encode(joiner)].concat()
}

/// What a joiner gets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JoinGrant {
    /// Which cluster.
    pub cluster: ClusterId,
    /// Its number.
    pub master: MasterId,
    /// The CA's public key.
    pub ca: PublicKey,
    /// The CA's X.509 certificate, PEM.
    pub ca_certificate_pem: String,
    /// Its X.509 certificate for the mesh and the API, PEM.
    pub tls_certificate_pem: String,
    /// Its certificate for sessions.
    pub certificate: Signed<Certificate>,
    /// The state secret, 64 hexadecimal digits.
    pub state_secret: String,
    /// The master list with it inside.
    pub master_list: Signed<MasterList>,
    /// The cluster's feature level: a joiner whose build does not know it goes no further.
    pub level: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_is_believed_from_the_holder_of_the_key_only_and_exactly_as_it_was_signed() {
        let own = Identity::from_seed([1; 32]);
        let other = Identity::from_seed([2; 32]);

        let address = |port| Address::new("m2.example", port);
        let endpoints = Endpoints {
            fanout: address(4505),
            session: address(4506),
            mesh: address(4510),
            api: address(4511),
        };

        let name = "m2".to_owned();
        let region = "eu".to_owned();
        let zone = "a".to_owned();
        let joiner =
            Joiner { name, public_key: own.public_key(), endpoints, region, zone, level: 1 };
        let secret = JoinSecret("00".repeat(16));
        let request = JoinRequest::new(secret.clone(), joiner.clone(), &own);
        assert_eq!(request.verify(), Ok(&joiner));

        let elsewhere = Joiner { zone: "b".into(), ..joiner.clone() };
        for forged in [
            JoinRequest::new(secret, joiner, &other),
            JoinRequest { secret: JoinSecret("11".repeat(16)), ..request.clone() },
            JoinRequest { joiner: elsewhere, ..request },
        ] {
            assert_eq!(forged.verify(), Err(SignatureError::Forged), "{forged:?}");
        }
    }
}
