//! Tests of which peers a master trusts, using TLS handshakes over an in-memory pipe, and of
//! storing and loading credentials.

use super::*;
use crate::mesh::MeshTransport;
use crate::mesh::tls::TlsMesh;
use rustls::{ClientConfig, ServerConfig};
use saltern_system::lock::Mutex;
use saltern_wire::io::{Address, Disk};
use saltern_wire::master::{MasterRecord, MasterState};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use zeroize::Zeroizing;

const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);

fn authority(seed: u8) -> Authority {
    Authority::new(CLUSTER, Share::from_seed(&Zeroizing::new([seed; 32])))
}

/// Returns complete credentials for the master with the id `master`, issued by `authority`.
fn credentials(authority: &Authority, master: u64) -> Credentials {
    let at = |port| Address::new("127.0.0.1", port);
    let endpoints =
        Endpoints { fanout: at(4505), session: at(4506), mesh: at(4510), api: at(4511) };
    let identity = Identity::from_seed([100 + u8::try_from(master).expect("small"); 32]);
    let master = MasterId(master);

    // Certify the master's key and make it the only entry of a master list.
    let public_key = identity.public_key();
    let name = format!("m{master}");
    let certificate = authority.certify(master, &name, public_key, 1);
    let record = MasterRecord {
        id: master,
        name: name.clone(),
        state: MasterState::Active,
        endpoints: endpoints.clone(),
        region: "r".into(),
        zone: "z".into(),
        weight: 100,
        certificate: certificate.clone(),
        public_key,
        role: saltern_wire::master::Role::Voter,
    };

    let masters = vec![record];
    let master_list = MasterList {
        cluster: CLUSTER,
        generation: 1,
        version: 1,
        masters,
        succeeds: vec![],
        retired: vec![],
    };

    let ca_certificate_pem = authority.certificate_pem().expect("issued");
    let tls_certificate_pem =
        authority.tls_certificate_pem(master, &public_key, &endpoints).expect("issued");
    Credentials {
        cluster: CLUSTER,
        master,
        name,
        endpoints,
        region: "r".into(),
        zone: "z".into(),
        identity: Arc::new(identity),
        certificate,
        ca: authority.public_key(),
        ca_certificate: certificate_from_pem("ca", &ca_certificate_pem).expect("PEM"),
        ca_certificate_pem,
        tls_certificate: certificate_from_pem("tls", &tls_certificate_pem).expect("PEM"),
        tls_certificate_pem,
        state_secret: Zeroizing::new([9; 32]),
        ring: keyring::Keyring::new(&Zeroizing::new([9; 32])),
        shares: keyring::Keyring::of_shares(Some((1, authority.key()))),
        master_list: authority.sign_master_list(&master_list),
    }
}

/// Performs a TLS handshake over an in-memory pipe and exchanges one byte in each direction.
///
/// Returns the master id in the client's certificate, or `None` if the client presented none. Fails
/// with the client's error, or else the server's.
async fn handshake(
    server: ServerConfig,
    client: ClientConfig,
    name: rustls::pki_types::ServerName<'static>,
) -> Result<Option<MasterId>, String> {
    let (client_end, server_end) = tokio::io::duplex(16 * 1024);
    let serve = async {
        let mut stream = TlsAcceptor::from(Arc::new(server))
            .accept(server_end)
            .await
            .map_err(|error| error.to_string())?;
        let byte = stream.read_u8().await.map_err(|error| error.to_string())?;
        stream.write_u8(byte + 1).await.map_err(|error| error.to_string())?;
        let presented =
            stream.get_ref().1.peer_certificates().and_then(|chain| chain.first().cloned());
        Ok::<_, String>(presented.and_then(|certificate| peer_master_id(CLUSTER, &certificate)))
    };

    let dial = async {
        let mut stream = TlsConnector::from(Arc::new(client))
            .connect(name, client_end)
            .await
            .map_err(|error| error.to_string())?;
        stream.write_u8(41).await.map_err(|error| error.to_string())?;
        let byte = stream.read_u8().await.map_err(|error| error.to_string())?;
        assert_eq!(byte, 42);
        Ok::<_, String>(())
    };

    let (served, dialled) = tokio::join!(serve, dial);
    dialled?;
    served
}

#[tokio::test]
async fn masters_of_one_cluster_authenticate_each_other() {
    let ca = authority(1);
    let one = credentials(&ca, 1);
    let two = credentials(&ca, 2);
    let server = tls::mesh_server(&one).expect("server");
    let client = tls::mesh_client(&two).expect("client");
    let name = tls::mesh_name(&two, MasterId(1)).expect("name");
    assert_eq!(handshake(server, client, name).await, Ok(Some(MasterId(2))));
}

#[tokio::test]
async fn a_client_rejects_a_master_other_than_the_one_it_dialled() {
    let ca = authority(1);
    let one = credentials(&ca, 1);
    let two = credentials(&ca, 2);
    let server = tls::mesh_server(&one).expect("server");
    let client = tls::mesh_client(&two).expect("client");
    let refused = handshake(server, client, tls::mesh_name(&two, MasterId(3)).expect("name")).await;
    assert!(
        refused.as_ref().is_err_and(|cause| cause.contains("not valid for name")),
        "{refused:?}"
    );
}

#[tokio::test]
async fn masters_under_another_ca_are_refused_by_both_sides() {
    let ours = credentials(&authority(1), 1);
    let theirs = credentials(&authority(2), 2);
    let server = tls::mesh_server(&ours).expect("server");
    let name = tls::mesh_name(&theirs, MasterId(1)).expect("name");
    let refused = handshake(server, tls::mesh_client(&theirs).expect("client"), name.clone()).await;
    assert!(refused.is_err(), "the client believed a server of another cluster: {refused:?}");

    // The server rejects a client that trusts our CA but presents a certificate from another CA.
    let mut impostor = credentials(&authority(2), 2);
    impostor.ca_certificate = ours.ca_certificate.clone();
    let server = tls::mesh_server(&ours).expect("server");
    let refused = handshake(server, tls::mesh_client(&impostor).expect("client"), name).await;
    assert!(refused.is_err(), "the server believed a client of another cluster: {refused:?}");
}

#[tokio::test]
async fn no_peer_enters_the_mesh_without_a_certificate() {
    let ours = credentials(&authority(1), 1);
    let mut client = tls::pinned_client(ours.ca_fingerprint()).expect("client");
    client.alpn_protocols = vec![tls::ALPN_MESH.to_vec()];
    let name = tls::mesh_name(&ours, MasterId(1)).expect("name");
    let refused = handshake(tls::mesh_server(&ours).expect("server"), client, name).await;
    assert!(refused.is_err(), "{refused:?}");
}

#[tokio::test]
async fn a_joiner_trusts_only_the_pinned_ca() {
    let ours = credentials(&authority(1), 1);
    let pinned = tls::pinned_client(ours.ca_fingerprint()).expect("client");
    let name = rustls::pki_types::ServerName::try_from("balancer.example.org").expect("name");
    assert_eq!(
        handshake(tls::api_server(&ours).expect("server"), pinned, name.clone()).await,
        Ok(None)
    );

    let other = tls::pinned_client(authority(2).public_key().fingerprint()).expect("client");
    let refused = handshake(tls::api_server(&ours).expect("server"), other, name.clone()).await;
    assert!(refused.as_ref().is_err_and(|cause| cause.contains("UnknownIssuer")), "{refused:?}");

    // A server is also rejected if it presents the pinned CA with a leaf that this CA never signed.
    let mut impostor = credentials(&authority(2), 1);
    impostor.ca_certificate = ours.ca_certificate.clone();
    let pinned = tls::pinned_client(ours.ca_fingerprint()).expect("client");
    let refused = handshake(tls::api_server(&impostor).expect("server"), pinned, name).await;
    assert!(refused.is_err(), "{refused:?}");
}

#[test]
fn a_certificate_names_one_master_of_one_cluster() {
    let one = credentials(&authority(1), 1);
    assert_eq!(peer_master_id(CLUSTER, &one.tls_certificate), Some(MasterId(1)));
    assert_eq!(peer_master_id(ClusterId::from_bytes([8; 16]), &one.tls_certificate), None);
    assert_eq!(peer_master_id(CLUSTER, &one.ca_certificate), None);
    assert_eq!(certified_key(&one.tls_certificate), Some(one.identity.public_key()));
    assert_eq!(dns_names(&one.tls_certificate), [tls_name(CLUSTER, MasterId(1))]);
}

#[test]
fn a_detached_signature_yields_the_same_certificate() {
    let ca = authority(1);
    let one = credentials(&authority(1), 1);
    let public_key = one.identity.public_key();
    let endpoints = one.endpoints.clone();
    let subject = CertificateSubject {
        cluster: CLUSTER,
        master: MasterId(1),
        public_key: &public_key,
        endpoints: &endpoints,
    };

    let message = subject.tls_message(&ca.public_key()).expect("the bytes to sign are computed");
    let signature = ca.key().sign_alone(&message);
    assert_eq!(
        subject.tls_certificate_pem(&ca.public_key(), &|_| signature).expect("issued"),
        one.tls_certificate_pem
    );
}

/// An in-memory disk on which writing a chosen file fails.
#[derive(Default)]
struct FakeDisk {
    files: Mutex<BTreeMap<PathBuf, Vec<u8>>>,
    /// The name of the file whose write fails as if the disk were full.
    full_at: Option<&'static str>,
}

impl Disk for FakeDisk {
    fn read(&self, path: &Path, _bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
        Ok(self.files.lock().get(path).cloned())
    }
    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        if self.full_at.is_some_and(|name| path.ends_with(name)) {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!("{}: no space left", path.display()),
            ));
        }

        self.files.lock().insert(path.into(), bytes.into());
        Ok(())
    }
    fn append(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.files.lock().entry(path.into()).or_default().extend_from_slice(bytes);
        Ok(())
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.lock().remove(path);
        Ok(())
    }
    fn list(&self, _dir: &Path) -> io::Result<Vec<String>> {
        let name =
            |path: &PathBuf| path.file_name().map(|name| name.to_string_lossy().into_owned());
        Ok(self.files.lock().keys().filter_map(name).collect())
    }
    fn make_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// Checks that a master's credentials survive storing and loading, and that loading names the file
/// at fault. `credentials(&authority(a), m)` returns the credentials of master `m` from test CA
/// `a`.
#[test]
fn stored_credentials_load_and_a_bad_file_is_named() {
    let disk = FakeDisk::default();
    let dir = Path::new("data");
    assert!(matches!(
        Credentials::load(&disk, dir),
        Err(credentials::CredentialsError::Absent { .. })
    ));

    let one = credentials(&authority(1), 1);
    one.store(&disk, dir).expect("stored");
    let loaded = Credentials::load(&disk, dir).expect("loaded");
    assert_eq!((loaded.master, loaded.cluster, &loaded.name), (one.master, one.cluster, &one.name));
    assert_eq!(loaded.identity.public_key(), one.identity.public_key());
    assert_eq!((&loaded.master_list, &loaded.certificate), (&one.master_list, &one.certificate));
    assert_eq!(*loaded.state_secret, *one.state_secret);

    // If a file belongs to another master, is damaged or is missing, the error names that file and
    // reveals no secret.
    let two = credentials(&authority(1), 2);
    for (name, content) in [
        ("identity.key", Some(hex::encode(two.identity.seed().as_slice()))),
        ("tls.pem", Some(two.tls_certificate_pem.clone())),
        ("ca.pem", Some(credentials(&authority(2), 1).ca_certificate_pem)),
        ("state.secret", Some("abc".into())),
        ("state.secret", None),
    ] {
        one.store(&disk, dir).expect("stored");
        match content {
            Some(content) => disk.replace(&dir.join(name), content.as_bytes()).expect("replaced"),
            None => disk.remove(&dir.join(name)).expect("removed"),
        }

        let error = Credentials::load(&disk, dir).expect_err(name).to_string();
        assert!(
            error.starts_with(&format!("cannot load this master's credentials from data/{name}: "))
                && error.lines().count() == 1,
            "{error}"
        );

        // "6666" is the start of the second master's private key in hexadecimal.
        assert!(!error.contains("6666"), "a secret is in {error}");
    }
}

#[test]
fn a_full_disk_leaves_no_trace() {
    for full_at in credentials::FILES {
        let disk = FakeDisk { full_at: Some(full_at), ..FakeDisk::default() };
        let error =
            credentials(&authority(1), 1).store(&disk, Path::new("data")).expect_err("full");
        assert!(error.to_string().contains(full_at), "{error}");
        assert_eq!(disk.list(Path::new("data")).expect("listed"), [""; 0]);
    }
}

/// Checks that connections that never begin their TLS handshake cannot use up the handshake slots
/// of the listener for other masters (the mesh).
#[tokio::test]
async fn idle_connections_do_not_keep_a_master_from_connecting() {
    let authority = authority(1);
    let mesh_of = |master| {
        let credentials = Arc::new(credentials(&authority, master));
        let client = tls::mesh_client(&credentials);
        let server = tls::mesh_server(&credentials);
        TlsMesh::new(
            Arc::new(client.expect("client")),
            Arc::new(server.expect("server")),
            Arc::new(|certificate| peer_master_id(CLUSTER, certificate)),
            Arc::new(|master| tls_name(CLUSTER, master)),
        )
    };

    // Master 1 listens on a free port.
    let port = std::net::TcpListener::bind("127.0.0.1:0")
        .expect("a free port")
        .local_addr()
        .expect("its port")
        .port();
    let address = Address::new("127.0.0.1", port);
    let mut listener = mesh_of(1).listen(&address).await.expect("listens");

    // Open 200 connections from different loopback addresses that never start their handshake. This
    // is more than the listener has handshake slots.
    let mut idle_connections = Vec::new();
    for index in 0..200_u32 {
        let socket = tokio::net::TcpSocket::new_v4().expect("socket");
        let source = std::net::Ipv4Addr::from(0x7f00_0200 + index); // 127.0.2.<index>
        socket.bind((source, 0).into()).expect("an address of this machine");
        idle_connections.push(
            socket.connect(([127, 0, 0, 1], port).into()).await.expect("accepted by the kernel"),
        );
    }

    let second_master = mesh_of(2);

    // Master 2 must get in before the idle connections time out, which shows that it did not wait
    // behind them.
    let handshake_timeout =
        std::time::Duration::from_millis(saltern_wire::limits::HANDSHAKE_TIMEOUT_MS);
    let both = async { tokio::join!(second_master.dial(MasterId(1), &address), listener.accept()) };
    let (dialled, accepted) = tokio::time::timeout(handshake_timeout, both)
        .await
        .expect("connected before any idle connection timed out");
    let (from, _link) = accepted.expect("a master");
    assert!(dialled.is_ok(), "{:?}", dialled.err());
    assert_eq!(from, MasterId(2));
}
