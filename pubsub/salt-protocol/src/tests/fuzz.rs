//! Fuzz targets for everything that a peer can send.
//!
//! The steps of an input are the values that it is decoded into. The limit on memory does not see
//! OpenSSL's allocations, which the limits on the size of a key bound instead.

use super::{open, session};
use crate::{Envelope, MinionKey, Packed, packed};
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_wire::fuzz;
use saltern_wire::testing::fuzz::{Limits, Verdict};

/// The fixed amount allows for `rmpv`, which reserves 64 KiB for a string that claims to be long.
const LIMITS: Limits = Limits { bytes: 80 << 10, bytes_per_byte: 320, steps: 0, steps_per_byte: 1 };

fn count_values(value: &Packed) -> u64 {
    let items = value.as_array().into_iter().flatten();
    let entries = value.as_map().into_iter().flatten().flat_map(|(key, value)| [key, value]);
    1 + items.chain(entries).map(count_values).sum::<u64>()
}

#[test]
fn fuzz_salt_value() {
    fuzz!("salt_value", LIMITS, |mut bytes: &[u8]| {
        let Ok(value) = packed::decode(bytes) else { return Verdict::from(false) };

        // The encodings are compared, because NaN does not equal itself.
        let expected = packed::encode(&rmpv::decode::read_value(&mut bytes).unwrap());
        assert_eq!(packed::encode(&value), expected);

        let steps = count_values(&value);
        drop(packed::from_json(&packed::to_json(value)));
        Verdict { accepted: true, steps }
    });
}

#[test]
fn fuzz_salt_envelope() {
    fuzz!("salt_envelope", LIMITS, |bytes: &[u8]| match Envelope::parse(bytes) {
        Ok(Envelope::Sealed(sealed)) => sealed.open(&session()).is_ok(),
        Ok(Envelope::SignIn(_) | Envelope::Ping) => true,
        Err(_) => false,
    });
}

/// Seals each input, as an accepted minion can.
#[test]
fn fuzz_salt_request() {
    fuzz!("salt_request", LIMITS, |bytes: &[u8]| {
        let load = session().encrypt(&[b"pickle::", bytes].concat(), [0; 16]).unwrap();
        let Ok(request) = open(&load) else { return false };

        assert_eq!(request.fields["id"], "web");
        assert_eq!(request.fields["cmd"], request.cmd);
        assert!(!request.fields.contains_key("tok"));
        true
    });
}

/// Mutates the DER inside the PEM. The target for envelopes mutates the PEM itself.
#[test]
fn fuzz_salt_key() {
    fuzz!("salt_key", LIMITS, |der: &[u8]| {
        let body = BASE64_STANDARD.encode(der);
        let pem = format!("-----BEGIN PUBLIC KEY-----\n{body}\n-----END PUBLIC KEY-----");
        let Ok(key) = MinionKey::from_pem(&pem) else { return false };

        assert_eq!(MinionKey::from_pem(&key.to_pem()).unwrap().to_pem(), key.to_pem());
        assert!(key.encrypt(b"secret", crate::Digest::Sha1).is_ok());
        assert!(!key.verifies_token(&der[..256]));
        true
    });
}
