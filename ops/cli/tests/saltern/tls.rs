//! Tests the client over HTTPS. It trusts only the cluster's CA, given as a fingerprint or a file,
//! and never sends the token itself to a server.

use crate::fake_master::{FakeApiService, ok_reply};
use crate::shell::{saltern, saltern_with_env};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, PKCS_ED25519};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use saltern_model::access::proof::TokenProof;
use saltern_system::tls::crypto_provider;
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
struct FakeHttpsMaster {
    /// The `--server=https://…` option that points `saltern` at this master.
    server_option: String,
    service: FakeApiService,
    _task: AbortOnDropHandle<()>,
}

/// Starts a fake HTTPS master on a free local port, with a certificate for `name` that `ca` has
/// signed.
async fn start_https_master(ca: &Ca, name: &str) -> FakeHttpsMaster {
    let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
    let leaf = CertificateParams::new(vec![name.to_owned()])
        .expect("a name")
        .signed_by(&key, &ca.0)
        .expect("signed");

    let provider = crypto_provider();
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
    let service = FakeApiService::new(|_| ok_reply(json!([])));
    let task_service = service.clone();
    let task = tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.expect("accepts");
            if let Ok(stream) = acceptor.accept(stream).await {
                tokio::spawn(task_service.clone().serve(stream));
            }
        }
    });

    FakeHttpsMaster { server_option: url, service, _task: AbortOnDropHandle::new(task) }
}

/// What `key list` prints on stderr if there are no keys.
const NO_KEYS: &str = "No keys found.";

#[tokio::test]
async fn pinned_ca_is_trusted_for_any_host_name_and_only_a_token_proof_is_sent() {
    let ca = Ca::new();
    let master = start_https_master(&ca, "master-1.cluster.saltern").await;
    let pin = format!("--ca-fingerprint={}", ca.fingerprint());
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token");
    std::fs::write(&file, "s3cret\n").expect("written");
    let token = format!("--token-file={}", file.display());

    saltern(&[&master.server_option, &pin, &token, "key", "list"])
        .await
        .assert_code_and_stdout(0, "")
        .assert_stderr_contains(NO_KEYS);
    saltern_with_env(&[("SALTERN_TOKEN", "s3cret")], &[&master.server_option, &pin, "key", "list"])
        .await
        .assert_code_and_stdout(0, "")
        .assert_stderr_contains(NO_KEYS);

    // Instead of the token, the client sends a proof that it has the token, which is valid for only
    // one TLS connection.
    let bearers: Vec<_> =
        master.service.requests.lock().iter().map(|request| request.bearer.clone()).collect();
    let proofs: Vec<_> =
        bearers.iter().flatten().filter_map(|header| TokenProof::parse(header)).collect();
    assert!(
        proofs.len() == 2 && proofs[0] != proofs[1],
        "each connection needs its own proof: {bearers:?}"
    );
}

#[tokio::test]
async fn server_with_another_ca_receives_no_request() {
    let ca = Ca::new();
    let other = Ca::new();
    let master = start_https_master(&other, "master-1.cluster.saltern").await;
    let pin = format!("--ca-fingerprint={}", ca.fingerprint());
    saltern_with_env(&[("SALTERN_TOKEN", "secret")], &[&master.server_option, &pin, "key", "list"])
        .await
        .assert_code_and_stdout(69, "")
        .assert_stderr_contains("the master's CA does not match")
        .assert_stderr_contains("run `saltern cluster status` on a master");

    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("ca.pem");
    std::fs::write(&file, ca.0.pem()).expect("written");
    saltern(&[&master.server_option, &format!("--ca-file={}", file.display()), "key", "list"])
        .await
        .assert_code_and_stdout(69, "")
        .assert_stderr_contains("the master's CA does not match");
    assert!(master.service.requests.lock().is_empty());
}

#[tokio::test]
async fn ca_file_is_trusted_only_for_the_names_in_the_certificate() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("ca.pem");
    std::fs::write(&file, ca.0.pem()).expect("written");
    let trust = format!("--ca-file={}", file.display());

    let right = start_https_master(&ca, "127.0.0.1").await;
    saltern(&[&right.server_option, &trust, "key", "list"])
        .await
        .assert_code_and_stdout(0, "")
        .assert_stderr_contains(NO_KEYS);

    let wrong = start_https_master(&ca, "elsewhere.example.org").await;
    saltern(&[&wrong.server_option, &trust, "key", "list"])
        .await
        .assert_code_and_stdout(69, "")
        .assert_stderr_contains("not valid for name");

    saltern(&[&right.server_option, "--ca-file=/nonexistent", "key", "list"])
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("/nonexistent");
}
