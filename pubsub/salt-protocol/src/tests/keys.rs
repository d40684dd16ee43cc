//! Tests of reading RSA keys, and of their limits.

use super::vector;
use crate::rsa::recover_x931;
use crate::{MasterKey, MinionKey};
use openssl::bn::BigNum;
use openssl::pkey::{PKey, Public};
use openssl::rsa::Rsa;
use openssl::symm::Cipher;

fn public_key(modulus: &[u8], exponent: u32) -> Rsa<Public> {
    let modulus = BigNum::from_slice(modulus).unwrap();
    Rsa::from_public_components(modulus, BigNum::from_u32(exponent).unwrap()).unwrap()
}

fn public_pem(modulus: &[u8], exponent: u32) -> String {
    String::from_utf8(public_key(modulus, exponent).public_key_to_pem().unwrap()).unwrap()
}

/// X9.31 sends the smaller of `s` and `n - s`. The vectors have both cases.
#[test]
fn x931_signatures_open_only_with_their_own_key() {
    let recover =
        |key, signature| recover_x931(&public_key(&vector(key), 65537), &vector(signature));
    let digest = hex::encode(vector("digest"));

    assert_eq!(recover("minion_modulus", "x931_minion_salt").unwrap(), b"salt");
    assert_eq!(recover("master_modulus", "x931_master_salt").unwrap(), b"salt");
    assert_eq!(recover("master_modulus", "x931_master_digest").unwrap(), digest.as_bytes());
    assert_eq!(recover("master_modulus", "x931_minion_salt"), None);
}

#[test]
fn weak_and_expensive_minion_keys_are_refused() {
    assert!(MinionKey::from_pem(&public_pem(&[0xff; 1024], 65537)).is_ok());

    for (pem, reason) in [
        (public_pem(&[0x7f; 256], 65537), "has 2047 bits"),
        (public_pem(&[0x01; 1025], 65537), "has 8193 bits"),
        (public_pem(&[0xff; 256], 1), "exponent"),
        (public_pem(&[0xff; 256], u32::MAX), "exponent"),
        (public_pem(&[0xfe; 256], 65537), "even modulus"),
        (String::new(), "not an RSA public key"),
    ] {
        let error = MinionKey::from_pem(&pem).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn line_endings_do_not_change_a_minion_key() {
    let pem = public_pem(&[0xff; 256], 65537);
    assert_eq!(MinionKey::from_pem(&pem.replace('\n', "\r\n")).unwrap().to_pem(), pem.trim_end());
}

#[test]
fn an_encrypted_master_key_needs_its_passphrase() {
    let master = MasterKey::generate().unwrap();
    let plain = master.to_pem().unwrap();
    assert_eq!(MasterKey::from_pem(&plain).unwrap().public_pem(), master.public_pem());

    let key = PKey::private_key_from_pem(plain.as_bytes()).unwrap();
    for pem in [
        key.rsa().unwrap().private_key_to_pem_passphrase(Cipher::aes_256_cbc(), b"right"),
        key.private_key_to_pem_pkcs8_passphrase(Cipher::aes_256_cbc(), b"right"),
    ] {
        let pem = String::from_utf8(pem.unwrap()).unwrap();
        assert_eq!(MasterKey::from_encrypted_pem(&pem, "right").unwrap().to_pem().unwrap(), plain);
        assert!(MasterKey::from_encrypted_pem(&pem, "wrong").is_err());
        assert!(MasterKey::from_pem(&pem).unwrap_err().to_string().contains("passphrase"));
    }
}

#[test]
fn a_damaged_master_key_is_refused() {
    let mut der = Rsa::generate(2048).unwrap().private_key_to_der().unwrap();
    *der.last_mut().unwrap() ^= 1;
    let pem = Rsa::private_key_from_der(&der).unwrap().private_key_to_pem().unwrap();

    let error = MasterKey::from_pem(str::from_utf8(&pem).unwrap()).unwrap_err();
    assert!(error.to_string().contains("damaged"), "{error}");
}
