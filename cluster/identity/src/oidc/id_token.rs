//! Verifies an ID token, and reads the user and the groups from its claims.
//!
//! These functions are pure. Their errors are reasons for the master's log.

use openidconnect::core::{
    CoreGenderClaim, CoreIdTokenVerifier, CoreJsonWebKeySet, CoreJweContentEncryptionAlgorithm,
    CoreJwsSigningAlgorithm,
};
use openidconnect::{AdditionalClaims, ClientId, IssuerUrl, Nonce, NonceVerifier};
use saltern_config::oidc::OidcConfig;
use saltern_model::access::{Identity, Provider};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::error::Error;
use std::time::SystemTime;

/// The maximum length of an ID token, which is enough for thousands of groups. The library parses
/// the token before it checks the signature, and can need 130 times this much memory.
const TOKEN_BYTES_MAX: usize = 256 << 10;

/// All claims that the standard does not define, such as the groups.
#[derive(Debug, Serialize, Deserialize)]
struct OtherClaims {
    #[serde(flatten)]
    claims: Map<String, Value>,
}

impl AdditionalClaims for OtherClaims {}

type IdToken = openidconnect::IdToken<
    OtherClaims,
    CoreGenderClaim,
    CoreJweContentEncryptionAlgorithm,
    CoreJwsSigningAlgorithm,
>;

/// Returns the claims of `token` as a JSON object.
///
/// Fails unless one of `keys` has signed the token, the configured issuer has issued it for this
/// client alone, and it is still valid at `now`. If there is a `nonce`, the token must contain it.
/// Also fails if the token is too long.
pub(super) fn verified_claims(
    config: &OidcConfig,
    token: &str,
    keys: CoreJsonWebKeySet,
    nonce: Option<&str>,
    now: SystemTime,
) -> Result<Value, String> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(format!(
            "it has {} bytes, which exceeds the limit of {TOKEN_BYTES_MAX}; have the provider send \
             fewer claims or groups",
            token.len()
        ));
    }

    let token = token.parse::<IdToken>().map_err(describe)?;
    let issuer = IssuerUrl::new(config.issuer.clone()).map_err(describe)?;
    let client_id = ClientId::new(config.client_id.clone());

    // The verifier of a public client accepts only signatures by a public key. "Any algorithm"
    // therefore includes neither `none` nor an HMAC.
    let verifier = CoreIdTokenVerifier::new_public_client(client_id, issuer, keys)
        .allow_any_alg()
        .set_time_fn(move || now.into());
    let verify_nonce = |found: Option<&Nonce>| {
        nonce.map_or(Ok(()), |expected| Nonce::new(expected.to_owned()).verify(found))
    };
    let claims = token.claims(&verifier, verify_nonce).map_err(describe)?;

    // The library leaves this check to its caller.
    if let Some(party) = claims.authorized_party().map(|party| party.as_str())
        && party != config.client_id
    {
        return Err(format!("it was issued to the client {party:?}"));
    }
    serde_json::to_value(claims).map_err(describe)
}

/// Returns the identity that verified `claims` describe. Without a groups claim it has no groups.
///
/// Fails if the user's claim is missing or is an unverified e-mail address, or if either claim has
/// the wrong type.
pub(super) fn identity(config: &OidcConfig, claims: &Value) -> Result<Identity, String> {
    let OidcConfig { user_claim, groups_claim, .. } = config;
    let Some(user) = claims[user_claim].as_str() else {
        return Err(format!(
            "the claim {user_claim:?} has no text; check `user_claim` and `scopes`"
        ));
    };

    // Many providers let a user enter any address, including that of an admin.
    if user_claim == "email" && claims["email_verified"] != true {
        return Err(format!("the provider has not verified the e-mail address {user:?}"));
    }

    let is_pointer = groups_claim.starts_with('/');
    let listed = if is_pointer { claims.pointer(groups_claim) } else { claims.get(groups_claim) };
    let groups = match listed {
        None | Some(Value::Null) => BTreeSet::new(),
        Some(Value::String(group)) => BTreeSet::from([group.clone()]),
        Some(list) => BTreeSet::deserialize(list).map_err(|_| {
            format!("the claim {groups_claim:?} is not a list of names; check `groups_claim`")
        })?,
    };

    let identity = Identity { provider: Provider::Oidc, user: user.to_owned(), groups };
    identity.check().map_err(describe)?;
    Ok(identity)
}

/// Returns the message of `error`, followed by that of its cause.
fn describe(error: impl Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Checks the user and the groups that `claims` give under the further `options`. `None` means
    /// that the claims must be refused.
    #[track_caller]
    fn check(options: &Value, claims: Value, expected: Option<&str>) {
        let mut options = options.clone();
        options["issuer"] = json!("https://sso.example.org");
        options["client_id"] = json!("saltern");
        let config = serde_json::from_value(options).expect("options");

        let found = identity(&config, &claims).ok();

        let text = found.map(|found| [vec![found.user], Vec::from_iter(found.groups)].concat());
        assert_eq!(text.map(|words| words.join(" ")).as_deref(), expected);
    }

    #[test]
    fn a_huge_token_is_refused_before_it_is_parsed() {
        let options = json!({"issuer": "https://sso.example.org", "client_id": "saltern"});
        let config = serde_json::from_value(options).expect("options");
        let token = "a".repeat(TOKEN_BYTES_MAX + 1);
        let keys = CoreJsonWebKeySet::new(Vec::new());

        let result = verified_claims(&config, &token, keys, None, SystemTime::UNIX_EPOCH);

        assert!(result.expect_err("too long").contains("exceeds the limit"));
    }

    #[test]
    fn the_default_name_is_one_that_users_cannot_choose() {
        let claims = json!({"sub": "17", "preferred_username": "admin", "email": "a@example.org"});
        check(&json!({}), claims, Some("17"));
        check(&json!({}), json!({"sub": "two\nlines"}), None);
        check(&json!({"user_claim": "uid"}), json!({"sub": "17"}), None);
    }

    #[test]
    fn an_email_address_names_a_user_only_if_it_is_verified() {
        let options = json!({"user_claim": "email"});
        let email = "a@example.org";
        check(&options, json!({"email": email, "email_verified": true}), Some(email));
        check(&options, json!({"email": email, "email_verified": false}), None);
        check(&options, json!({"email": email}), None);
    }

    #[test]
    fn groups_are_one_name_or_a_list_and_may_be_nested() {
        check(&json!({}), json!({"sub": "17", "groups": ["web", "db"]}), Some("17 db web"));
        check(&json!({}), json!({"sub": "17", "groups": "web"}), Some("17 web"));
        check(&json!({}), json!({"sub": "17", "groups": [{"name": "web"}]}), None);

        let claims = json!({"sub": "17", "groups": ["db"], "access": {"roles": ["web"]}});
        check(&json!({"groups_claim": "/access/roles"}), claims, Some("17 web"));
    }
}
