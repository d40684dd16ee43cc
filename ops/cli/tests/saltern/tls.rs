//! Tests the client over HTTPS. It trusts only the cluster's CA, given as a fingerprint or a file,
//! and never sends the token itself to a server.

use crate::master::{Play, answer};
use crate::shell::{saltern, saltern_with};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, PKCS_ED25519};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use saltern_wire::access::proof::TokenProof;
use saltern_wire::crypto::PublicKey;
use serde_json::json;
use std::sync::Arc;
use tokio_util::task::AbortOnDropHandle;

/// A self-signed certificate authority that stands in for a cluster's CA.
struct Ca(CertifiedIssuer<'static, KeyPair>);

impl Ca {
    fn new() -> Self {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
        Self(CertifiedIssuer::self_signed(parameters, key).expect("a CA"))
    }

    fn fingerprint(&self) -> String {
        let key: [u8; 32] = self.0.key().public_key_raw().try_into().expect("ed25519");
        PublicKey(key).fingerprint().to_string()
    }
}

/// A fake master that serves an empty key list over TLS.
struct Https {
    /// The `--server=https://…` option that points `saltern` at this master.
    url: String,
    play: Play,
    _task: AbortOnDropHandle<()>,
}

/// Starts a fake HTTPS master on a free local port, with a certificate for `name` that `ca` has
/// signed.
async fn https(ca: &Ca, name: &str) -> Https {
    let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
    let leaf = CertificateParams::new(vec![name.to_owned()])
        .expect("a name")
        .signed_by(&key, &ca.0)
        .expect("signed");

    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let private_key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("TLS 1.3")
        .with_no_client_auth()
        .with_single_cert(vec![leaf.der().clone(), ca.0.der().clone()], private_key)
        .expect("a certificate");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("--server=https://{}", listener.local_addr().expect("an address"));

    // Serve every connection whose TLS handshake succeeds.
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let service = Play::new(|_| answer(json!([])));
    let task_service = service.clone();
    let task = tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.expect("accepts");
            if let Ok(stream) = acceptor.accept(stream).await {
                tokio::spawn(task_service.clone().serve(stream));
            }
        }
    });

    Https { url, play: service, _task: AbortOnDropHandle::new(task) }
}

/// The output of `key list` if there are no keys.
const EMPTY: &str = "Accepted Keys:\nDenied Keys:\nUnaccepted Keys:\nRejected Keys:\n";

#[tokio::test]
async fn the_pinned_ca_is_believed_under_any_name_and_gets_a_proof_instead_of_the_token() {
    let ca = Ca::new();
    let master = https(&ca, "master-1.cluster.saltern").await;
    let pin = format!("--ca-fingerprint={}", ca.fingerprint());
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token");
    std::fs::write(&file, "s3cret\n").expect("written");
    let token = format!("--token-file={}", file.display());

    saltern(&[&master.url, &pin, &token, "key", "list"]).await.is(0, EMPTY);
    saltern_with(&[("SALTERN_TOKEN", "s3cret")], &[&master.url, &pin, "key", "list"])
        .await
        .is(0, EMPTY);

    let bearers: Vec<_> =
        master.play.asked.lock().iter().map(|request| request.bearer.clone()).collect();
    let proofs: Vec<_> =
        bearers.iter().flatten().filter_map(|header| TokenProof::parse(header)).collect();
    assert!(proofs.len() == 2 && proofs[0] != proofs[1], "one for each connection: {bearers:?}");
}

#[tokio::test]
async fn another_ca_is_refused_before_anything_is_said() {
    let ca = Ca::new();
    let other = Ca::new();
    let master = https(&other, "master-1.cluster.saltern").await;
    let pin = format!("--ca-fingerprint={}", ca.fingerprint());
    saltern_with(&[("SALTERN_TOKEN", "secret")], &[&master.url, &pin, "key", "list"])
        .await
        .is(69, "")
        .says("UnknownIssuer");
    assert!(master.play.asked.lock().is_empty());
}

#[tokio::test]
async fn a_ca_file_is_believed_for_the_names_in_the_certificate() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("ca.pem");
    std::fs::write(&file, ca.0.pem()).expect("written");
    let trust = format!("--ca-file={}", file.display());

    let right = https(&ca, "127.0.0.1").await;
    saltern(&[&right.url, &trust, "key", "list"]).await.is(0, EMPTY);

    let wrong = https(&ca, "elsewhere.example.org").await;
    saltern(&[&wrong.url, &trust, "key", "list"]).await.is(69, "").says("not valid for name");

    saltern(&[&right.url, "--ca-file=/nonexistent", "key", "list"])
        .await
        .is(64, "")
        .says("/nonexistent");
}
