//! Tests of bootstrapping and joining. A cluster is bootstrapped once, in one data directory. Other
//! machines join it with a token. Neither step leaves any files behind when it fails.

use super::*;
use saltern_api_types::{JoinSecret, JoinToken};
use saltern_config::{Config, MasterKeys};
use saltern_consensus::ca::root_key::RootKey;
use saltern_store::command::{Command, MasterCommand};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::disk::SystemDisk;
use saltern_wire::crypto::PublicKey;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::io::Address;
use saltern_wire::master::MasterState;
use saltern_wire::{MasterId, RequestId};
use std::os::unix::fs::PermissionsExt;

mod grant;
mod rejoin;

/// Returns the configuration of a master named `m1` that accepts all minion keys automatically.
fn config(data_dir: &Path) -> Config {
    let keys = MasterKeys {
        data_dir: Some(data_dir.into()),
        auto_accept: Some(true),
        ..MasterKeys::default()
    };
    Config::from_keys(keys, "m1").expect("a configuration")
}

/// Bootstraps a new cluster of one master in `data_dir`.
fn bootstrap_in(data_dir: &Path) -> Result<Bootstrapped, BootstrapError> {
    init(
        &config(data_dir),
        RootKey::generate(&SystemEntropy),
        &SystemDisk,
        &SystemEntropy,
        &SystemClock::new(),
    )
}

/// Returns the sorted names of the entries in `dir`.
fn file_names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).expect("a directory");
    let mut names: Vec<String> = entries
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

/// Checks everything that `init` writes for the first master of a new cluster: its credentials, an
/// API token, and the proposal that becomes the first command in the Raft log.
///
/// The state secret is the key that encrypts secrets in the replicated state. `secret_check`
/// identifies that key without revealing it.
#[test]
fn init_creates_a_data_directory_that_a_master_can_start_from() {
    let home = tempfile::tempdir().expect("a directory");
    let dir = home.path().join("master");
    let bootstrapped = bootstrap_in(&dir).expect("bootstrapped");

    // The credentials match what `init` reported.
    let credentials = Credentials::load(&SystemDisk, &dir).expect("loaded");
    assert_eq!((credentials.cluster, credentials.master), (bootstrapped.cluster, MasterId(1)));
    assert_eq!(credentials.ca_fingerprint(), bootstrapped.ca_fingerprint);
    assert!(bootstrapped.to_string().contains(&bootstrapped.ca_fingerprint.to_string()));
    assert!(bootstrapped.to_string().contains("systemctl enable --now saltern-master"));

    // Only the owner can read the files and the directory.
    for name in file_names(&dir) {
        let mode = std::fs::metadata(dir.join(&name)).expect("metadata").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }

    assert_eq!(std::fs::metadata(&dir).expect("metadata").permissions().mode() & 0o777, 0o700);
    let token = api_token(&SystemDisk, &dir.join("api.token"))
        .expect("read")
        .expect("the token file exists");
    assert_eq!(token.len(), 64);

    // The proposal that waits for the first start bootstraps the cluster.
    let proposal = read_pending_proposal(&SystemDisk, &dir).expect("read").expect("pending");
    let Command::Master(MasterCommand::Bootstrap {
        ca, secret_check, master_list, settings, ..
    }) = proposal.command
    else {
        panic!("the first command bootstraps the cluster")
    };

    assert!(settings.auto_accept, "the configuration seeds the settings");

    // The proposal and the credentials agree on the state secret and on the CA's key.
    let authority = saltern_store::view::CertificateAuthority {
        public_key: ca,
        secret_check,
        certificate_pem: "".into(),
    };
    assert_eq!(credentials.ring.current_secret(&authority), Some(credentials.state_secret.clone()));

    let (_, key_share) =
        credentials.shares.newest().expect("the first master holds all of the CA's key");
    assert_eq!(Share::from_bytes(&key_share).expect("a share").public_key(), ca);

    // The master list is signed by the CA and contains only this master.
    let master_list = master_list.verify(&ca).expect("signed");
    let states: Vec<_> =
        master_list.masters.iter().map(|master| (master.id, master.state)).collect();
    assert_eq!(states, [(MasterId(1), MasterState::Active)]);

    // Once it has been removed, the proposal is no longer pending.
    remove_pending_proposal(&SystemDisk, &dir).expect("the proposal is removed");
    assert_eq!(read_pending_proposal(&SystemDisk, &dir).expect("read"), None);
}

#[test]
fn init_refuses_a_directory_with_anything_in_it() {
    let home = tempfile::tempdir().expect("a directory");
    let dir = home.path().join("master");
    bootstrap_in(&dir).expect("bootstrapped");
    let before = file_names(&dir);
    let again = bootstrap_in(&dir).expect_err("bootstrapped twice").to_string();
    assert!(again.contains("master.json") && again.contains("data_dir"), "{again}");
    assert_eq!(file_names(&dir), before);

    let other = home.path().join("other");
    std::fs::create_dir_all(other.join("log")).expect("the directory is created");
    let error = bootstrap_in(&other).expect_err("the directory is not empty");
    assert!(matches!(&error, BootstrapError::Occupied { found, .. } if found == "log"), "{error}");
    assert_eq!(file_names(&other), ["log"]);
}

#[test]
fn init_succeeds_over_the_leftovers_of_an_interrupted_init() {
    let home = tempfile::tempdir().expect("a directory");
    let dir = home.path().join("master");
    bootstrap_in(&dir).expect("bootstrapped");
    std::fs::remove_file(dir.join("master.json")).expect("the last file was not written");
    std::fs::write(dir.join("tls.pem.tmp~"), "torn").expect("a torn write");
    let bootstrapped = bootstrap_in(&dir).expect("bootstrapped again");
    let credentials = Credentials::load(&SystemDisk, &dir).expect("the credentials are complete");
    assert_eq!(credentials.cluster, bootstrapped.cluster);
    assert!(read_pending_proposal(&SystemDisk, &dir).expect("read").is_some());
}

#[test]
fn a_directory_that_cannot_be_made_leaves_no_trace() {
    let home = tempfile::tempdir().expect("a directory");
    std::fs::write(home.path().join("file"), "").expect("written");
    let error = bootstrap_in(&home.path().join("file/master"))
        .expect_err("a file is no directory")
        .to_string();
    assert!(error.lines().count() == 1 && error.contains("file"), "{error}");
    assert_eq!(file_names(home.path()), ["file"]);

    // If the API token file cannot be written, `init` removes the data directory that it created.
    let dir = home.path().join("master");
    let mut config = config(&dir);
    config.api_token_file = home.path().join("file/token");

    let bootstrapped = init(
        &config,
        RootKey::generate(&SystemEntropy),
        &SystemDisk,
        &SystemEntropy,
        &SystemClock::new(),
    );

    let error = bootstrapped.expect_err("no token file").to_string();
    assert!(error.contains("file/token"), "{error}");
    assert_eq!(file_names(home.path()), ["file"]);
}

/// Returns a sample join token that belongs to no real cluster.
fn token() -> JoinToken {
    JoinToken {
        addresses: vec![Address::new("m1.example.org", 4511), Address::new("::1", 4511)],
        ca_fingerprint: PublicKey([7; 32]).fingerprint(),
        secret: JoinSecret("5".repeat(32)),
    }
}

#[test]
fn a_token_is_parsed_despite_surrounding_whitespace() {
    let text = token::write(&token());
    assert!(text.len() < token::TOKEN_CHARS_MAX, "{}", text.len());
    assert_eq!(token::read(&format!("  {text}\n")), Ok(token()));
}

#[test]
fn a_damaged_token_is_rejected_by_the_parser() {
    use token::TokenError;

    let text = token::write(&token());
    assert_eq!(token::read(" \n"), Err(TokenError::Empty));
    assert_eq!(
        token::read(&"a".repeat(token::TOKEN_CHARS_MAX + 1)),
        Err(TokenError::Long { chars: token::TOKEN_CHARS_MAX + 1 })
    );
    assert_eq!(token::read(&format!("{text}=")), Err(TokenError::Character('=')));
    assert_eq!(token::read(&format!("token {text}")), Err(TokenError::Character(' ')));
    for cut in 1..text.len() {
        assert_eq!(token::read(&text[..cut]), Err(TokenError::Damaged), "cut at {cut}");
    }

    // Changing any single character is detected.
    for at in 0..text.len() {
        let other = if text.as_bytes()[at] == b'A' { "B" } else { "A" };
        let altered = format!("{}{other}{}", &text[..at], &text[at + 1..]);
        assert!(token::read(&altered).is_err(), "character {at}");
    }
}

#[test]
fn a_token_secret_depends_only_on_the_key_and_the_request_id() {
    let one = RequestId::from_bytes([1; 16]);
    let two = RequestId::from_bytes([2; 16]);
    assert_eq!(token::secret(&[9; 32], one), token::secret(&[9; 32], one));
    assert_ne!(token::secret(&[9; 32], one), token::secret(&[9; 32], two));
    assert_ne!(token::secret(&[9; 32], one), token::secret(&[8; 32], one));
}

#[tokio::test]
async fn a_join_that_reaches_no_master_leaves_no_trace() {
    let home = tempfile::tempdir().expect("a directory");
    let dir = home.path().join("master");

    // Find a port on which nothing listens.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    drop(listener);
    let text =
        token::write(&JoinToken { addresses: vec![Address::new("127.0.0.1", port)], ..token() });

    let error = join(&config(&dir), &text, &SystemDisk, &SystemEntropy)
        .await
        .expect_err("no master listens");
    assert_eq!(error.exit_code(), 69, "{error}");
    assert!(error.to_string().contains(&format!("127.0.0.1:{port}")), "{error}");
    assert_eq!(file_names(home.path()), [""; 0]);

    let error =
        join(&config(&dir), "garbled", &SystemDisk, &SystemEntropy).await.expect_err("no token");
    assert_eq!(error.exit_code(), 64, "{error}");
    assert_eq!(file_names(home.path()), [""; 0]);
}

#[tokio::test]
async fn a_join_rejects_a_master_with_another_ca() {
    // Serve TLS with the certificate of an unrelated cluster.
    let home = tempfile::tempdir().expect("a directory");
    bootstrap_in(&home.path().join("stranger")).expect("bootstrapped");
    let stranger = Credentials::load(&SystemDisk, &home.path().join("stranger")).expect("loaded");
    let acceptor = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(
        saltern_consensus::pki::tls::api_server(&stranger).expect("a server"),
    ));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let serve = async {
        let (stream, _) = listener.accept().await.expect("a connection");
        acceptor.accept(stream).await.map(drop)
    };

    // Join at that address, with a token that pins a different CA.
    let text =
        token::write(&JoinToken { addresses: vec![Address::new("127.0.0.1", port)], ..token() });
    let dir = home.path().join("joiner");
    let config = config(&dir);
    let (served, joined) = tokio::join!(serve, join(&config, &text, &SystemDisk, &SystemEntropy));

    let error = joined.expect_err("another CA").to_string();
    assert!(error.contains("belongs to another cluster than the join token"), "{error}");
    assert!(served.is_err(), "the handshake fails before the token is sent");
    assert!(!dir.exists());
}
