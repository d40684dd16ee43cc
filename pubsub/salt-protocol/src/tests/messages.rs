//! Tests of sign-ins, requests, replies and publications.

use super::{REQUEST, SIGN_IN, open, session, vector, with};
use crate::{
    Digest, Envelope, MasterKey, MinionKey, Packed, ProtocolError, Publication, PublicationKey,
    Recipient, SignIn, packed,
};
use serde_json::json;

/// Parses [`SIGN_IN`] with some fields replaced.
fn sign_in(changes: &[(&str, Packed)]) -> Result<SignIn, ProtocolError> {
    let envelope = packed::decode(SIGN_IN)?;
    let mut load = envelope["load"].clone();
    for (name, value) in changes {
        load = with(&load, *name, value.clone());
    }

    let parsed = Envelope::parse(&packed::encode(&with(&envelope, "load", load)))?;
    let Envelope::SignIn(sign_in) = parsed else { panic!("{parsed:?}") };
    Ok(sign_in)
}

fn load_of(message: &[u8]) -> Vec<u8> {
    packed::decode(message).unwrap()["load"].as_slice().unwrap().to_vec()
}

#[test]
fn salts_request_has_the_token_of_its_sign_in() {
    let sign_in = sign_in(&[]).unwrap();
    let mut request = open(&load_of(REQUEST)).unwrap();
    assert_eq!(sign_in.autosign_grains["uuid"], "1");
    assert_eq!((request.cmd.as_str(), request.ts), ("_return", 1_790_000_000));
    assert!(sign_in.key.verifies_token(&request.tok));

    request.tok[100] ^= 1;
    assert!(!sign_in.key.verifies_token(&request.tok));
    assert!(!sign_in.key.verifies_token(b""));
}

#[test]
fn a_reply_has_the_same_bytes_as_salts_and_is_no_request() {
    let result = packed::from_json(&json!({"ret": true, "n": [1, "é"]}));
    let reply = open(&load_of(REQUEST)).unwrap().reply(&session(), &result, [0; 16]).unwrap();

    assert_eq!(packed::decode(&reply).unwrap(), Packed::from(vector("sealed")));
    assert!(open(&vector("sealed")).is_err());
}

#[test]
fn every_change_to_a_sealed_request_gives_the_same_error() {
    let load = load_of(REQUEST);
    let forged = open(b"").unwrap_err();
    assert_eq!(forged.kind(), "unauthenticated");

    for index in 0..load.len() {
        let mut changed = load.clone();
        changed[index] ^= 1;
        assert_eq!(open(&changed).unwrap_err(), forged);
        assert_eq!(open(&load[..index]).unwrap_err(), forged);
    }
}

#[test]
fn a_request_cannot_name_a_second_minion() {
    let load = session().open(&load_of(REQUEST)).unwrap();
    for name in ["id".into(), Packed::Binary(b"id".into()), Packed::Ext(1, b"id".into())] {
        let sealed = session().seal(&with(&load, name, "db"), None, [0; 16]).unwrap();
        assert!(open(&sealed).is_err());
    }
}

#[test]
fn only_version_3_is_served() {
    for message in [SIGN_IN, REQUEST] {
        let envelope = packed::decode(message).unwrap();
        let parse =
            |version| Envelope::parse(&packed::encode(&with(&envelope, "version", version)));
        assert_eq!(parse(2).unwrap_err(), ProtocolError::OldProtocol(2));
        assert_eq!(parse(4).unwrap_err(), ProtocolError::Field("version"));
    }
}

#[test]
fn a_sign_in_with_an_invalid_field_is_refused() {
    for (name, value) in [
        ("id", "web\nforged log line".into()),
        ("id", "a".repeat(256).into()),
        ("nonce", "z".repeat(32).into()),
        ("nonce", "0".repeat(33).into()),
        ("enc_algo", "PKCS1v15-SHA1".into()),
        ("sig_algo", "PKCS1v15-MD5".into()),
        ("token", 1.into()),
    ] {
        assert_eq!(sign_in(&[(name, value)]).unwrap_err(), ProtocolError::Field(name));
    }
}

#[test]
fn a_sign_in_decrypts_only_challenges_and_hides_whether_it_did() {
    let master = MasterKey::generate().unwrap();
    let minion = MasterKey::generate().unwrap();
    let publication = PublicationKey::new(&master, session()).unwrap();
    let master_public = MinionKey::from_pem(&master.public_pem()).unwrap();
    let for_master = |plaintext: &[u8]| master_public.encrypt(plaintext, Digest::Sha1).unwrap();

    // Returns the length of the reply, and the token that the minion finds in it.
    let answer = |token: Vec<u8>| {
        let sign_in = sign_in(&[("pub", minion.public_pem().into()), ("token", token.into())]);
        let reply = sign_in.unwrap().accept(&master, &publication, &session(), 4505).unwrap();
        let load = packed::decode(&load_of(&reply)).unwrap();
        (reply.len(), minion.decrypt(load["token"].as_slice().unwrap(), Digest::Sha1).unwrap())
    };

    let challenge = session().to_text();
    let (length, token) = answer(for_master(challenge.as_bytes()));
    assert_eq!(token, challenge.as_bytes());
    for token in [for_master(b"a password"), vec![1; 256], vec![0xff; 256], vec![1; 300], vec![]] {
        assert_eq!(answer(token), (length, Vec::new()));
    }
}

#[test]
fn a_publication_has_salts_fields() {
    let key = PublicationKey::new(&MasterKey::generate().unwrap(), session()).unwrap();
    let opened = |publication: Publication<'_>| {
        let message = publication.seal(&key, None, [0; 16]).unwrap();
        packed::to_json(session().open(&load_of(&message)).unwrap())
    };

    let salts = packed::to_json(with(&session().open(&vector("publish")).unwrap(), "serial", 7));
    let ping = Publication {
        serial: 7,
        jid: salts["jid"].as_str().unwrap(),
        recipient: Recipient::Any,
        function: "test.ping",
        arguments: &[],
        keywords: &serde_json::Map::new(),
        user: "root",
        peer: None,
    };
    assert_eq!(opened(ping), salts);

    let job = opened(Publication {
        recipient: Recipient::Minion("web"),
        arguments: &[json!(1)],
        keywords: json!({"a": 2}).as_object().unwrap(),
        peer: Some("db"),
        ..ping
    });
    assert_eq!(job["arg"], json!([1, {"a": 2, "__kwarg__": true}]));
    assert_eq!(json!([job["tgt_type"], job["tgt"], job["id"]]), json!(["list", ["web"], "db"]));
}
