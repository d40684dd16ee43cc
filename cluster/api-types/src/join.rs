//! The API types for adding a master to a cluster.
//!
//! An operator creates a join token. The new machine sends a [`JoinRequest`] with the token's
//! secret, and receives its certificates and the cluster's secrets in a [`JoinGrant`].

use saltern_wire::codec::encode;
use saltern_wire::crypto::{Fingerprint, Identity, PublicKey, Signature, SignatureError, Signed};
use saltern_wire::id::{ClusterId, MasterId};
use saltern_wire::io::Address;
use saltern_wire::master::{Certificate, Endpoints, MasterList};
use saltern_wire::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to create a join token, with which new masters can join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// The lifetime of the token, in milliseconds. At most 7 days.
    pub ttl_ms: u64,
    /// The number of masters that may join with the token.
    pub uses: u32,
}

/// A newly created join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinTokenView {
    /// The token to pass to `saltern-master join`. It is shown only once.
    pub token: String,
    /// The cluster time at which the token expires.
    pub expires: LogicalTime,
}

/// The contents of a join token, with which a new master joins the cluster. The token's text is
/// this value, encoded and then written as base64url.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The API addresses of existing masters.
    pub addresses: Vec<Address>,
    /// The fingerprint of the cluster's CA, with which the new master authenticates the existing
    /// masters.
    pub ca_fingerprint: Fingerprint,
    /// The secret that authorizes the join. The cluster stores only its hash.
    pub secret: JoinSecret,
}

/// The secret part of a join token, as 32 hexadecimal digits. It never appears in debug output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct JoinSecret(pub String);

impl std::fmt::Debug for JoinSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JoinSecret(…)")
    }
}

impl saltern_wire::codec::Encoded for JoinToken {
    const KIND: u8 = 50;
}

/// The identity and addresses of a new master that requests to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Joiner {
    /// The name of the new master.
    pub name: String,
    /// The public identity key of the new master.
    pub public_key: PublicKey,
    /// The network addresses of the new master.
    pub endpoints: Endpoints,
    /// The region of the new master.
    pub region: String,
    /// The zone of the new master within its region.
    pub zone: String,
    /// The newest feature level that the new master supports.
    pub level: u32,
}

impl saltern_wire::codec::Encoded for Joiner {
    const KIND: u8 = 51;
}

/// A new master's request to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The secret from the join token.
    pub secret: JoinSecret,
    /// The description of the new master.
    pub joiner: Joiner,
    /// A signature over `secret` and `joiner`, made with the new master's private key. It proves
    /// that the sender owns the public key in `joiner`.
    pub signature: Signature,
}

impl JoinRequest {
    /// Creates a join request and signs it with `identity`, which must be the private key for
    /// `joiner.public_key`.
    pub fn new(secret: JoinSecret, joiner: Joiner, identity: &Identity) -> Self {
        let signature = identity.sign(JOIN_CONTEXT, &message_to_sign(&secret, &joiner));
        Self { secret, joiner, signature }
    }

    /// Verifies that the request was signed with the key in the new master's description, and
    /// returns that description. The join secret itself is not validated here.
    ///
    /// Fails if the signature is invalid.
    pub fn verify(&self) -> Result<&Joiner, SignatureError> {
        let statement = message_to_sign(&self.secret, &self.joiner);
        self.joiner.public_key.verify(JOIN_CONTEXT, &statement, &self.signature)?;
        Ok(&self.joiner)
    }
}

/// The domain separation string for the signatures in join requests.
const JOIN_CONTEXT: &str = "saltern join";

/// Returns the bytes that a joining master signs: the 32-byte BLAKE3 hash of the secret, followed
/// by the encoded `joiner`.
fn message_to_sign(secret: &JoinSecret, joiner: &Joiner) -> Vec<u8> {
    [blake3::hash(secret.0.as_bytes()).as_bytes().as_slice(), &encode(joiner)].concat()
}

/// The response to a successful join, with the certificates and secrets that the new master needs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JoinGrant {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The Raft node id assigned to the new master.
    pub master: MasterId,
    /// The CA's public key.
    pub ca: PublicKey,
    /// The CA's X.509 certificate, in PEM format.
    pub ca_certificate_pem: String,
    /// The new master's X.509 certificate for the API and for connections between masters, in PEM
    /// format.
    pub tls_certificate_pem: String,
    /// The new master's certificate for minion sessions.
    pub certificate: Signed<Certificate>,
    /// The cluster encryption key, which encrypts the secret values in the cluster state, as 64
    /// hexadecimal digits.
    pub state_secret: String,
    /// The master list, which already includes the new master.
    pub master_list: Signed<MasterList>,
    /// The cluster's feature level. The new master stops joining if its build does not support this
    /// level.
    pub level: u32,
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "wire-join-token" => JoinToken, "wire-joiner" => Joiner);

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the signature on the request with which a new master (the joiner) asks to join a
    /// cluster. It must cover both the join secret and the joiner's description.
    #[test]
    fn a_join_request_verifies_only_if_unmodified_and_signed_with_the_joiners_key() {
        let joiner_identity = Identity::from_seed([1; 32]);
        let other_identity = Identity::from_seed([2; 32]);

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
        let joiner = Joiner {
            name,
            public_key: joiner_identity.public_key(),
            endpoints,
            region,
            zone,
            level: 1,
        };
        let secret = JoinSecret("00".repeat(16));
        let request = JoinRequest::new(secret.clone(), joiner.clone(), &joiner_identity);
        assert_eq!(request.verify(), Ok(&joiner));

        // Signing with another key, or changing the secret or the joiner, invalidates the request.
        let modified_joiner = Joiner { zone: "b".into(), ..joiner.clone() };
        for forged in [
            JoinRequest::new(secret, joiner, &other_identity),
            JoinRequest { secret: JoinSecret("11".repeat(16)), ..request.clone() },
            JoinRequest { joiner: modified_joiner, ..request },
        ] {
            assert_eq!(forged.verify(), Err(SignatureError::Forged), "{forged:?}");
        }
    }
}
