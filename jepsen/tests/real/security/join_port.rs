//! A client that has only public information about a cluster can neither obtain nor change anything
//! through the join route on the API port (4511).

use anyhow::Context;
use saltern_api_types::endpoints::{Endpoint, ListAudit, ShowClusterStatus};
use saltern_api_types::query::AuditQuery;
use saltern_api_types::{ClusterStatus, JoinRequest, JoinSecret, Joiner};
use saltern_client::tls::{Trust, client};
use saltern_fleet::jobs;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT};
use saltern_wire::crypto::{Identity, PublicKey};
use saltern_wire::feature_level::LEVEL;
use saltern_wire::io::Address;
use saltern_wire::master::Endpoints;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// The DER prefix that precedes the 32 bytes of an Ed25519 public key in a certificate (RFC 8410).
const ED25519_KEY_PREFIX: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// A client with network access and no credentials.
struct Stranger(TlsConnector);

impl Stranger {
    /// Posts `body` to the join route of the master at `address`. Returns the public key from the
    /// master's TLS certificate, and the raw HTTP response.
    async fn join(&self, address: SocketAddr, body: &Value) -> anyhow::Result<(PublicKey, String)> {
        let stream = TcpStream::connect(address).await?;
        let mut stream = self.0.connect(ServerName::IpAddress(address.ip().into()), stream).await?;
        let certificates = stream.get_ref().1.peer_certificates().context("a certificate")?;
        let certificate: &[u8] = certificates.first().context("one at least")?;
        let at = certificate
            .windows(12)
            .position(|bytes| bytes == ED25519_KEY_PREFIX)
            .context("an ed25519 key")?;
        let key = PublicKey(certificate[at + 12..at + 44].try_into()?);

        let body = body.to_string();
        let head = "POST /v1/cluster/join HTTP/1.1\r\n\
                    Host: x\r\n\
                    Connection: close\r\n\
                    Content-Type: application/json";
        let request = format!(
            "{head}\r\nsaltern-request: {}\r\nContent-Length: {}\r\n\r\n{body}",
            "07".repeat(16),
            body.len()
        );
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();

        // Ignore the error from a master that closes TCP without closing TLS. The response is
        // complete by then.
        let _ = stream.read_to_end(&mut response).await;
        Ok((key, String::from_utf8_lossy(&response).into_owned()))
    }
}

/// Returns forged join requests with which a stranger tries to take over the master `name`, whose
/// public key is `key`, and to move it to the stranger's addresses.
fn forgeries(name: &str, key: PublicKey) -> anyhow::Result<Vec<Value>> {
    let own = Identity::from_seed([9; 32]);
    let address = |port| Address::new("127.9.9.9", port);
    let endpoints = Endpoints {
        fanout: address(4505),
        session: address(4506),
        mesh: address(4510),
        api: address(4511),
    };

    let name = name.to_owned();
    let region = "default".to_owned();
    let zone = "default".to_owned();
    let joiner = Joiner { name, public_key: key, endpoints, region, zone, level: LEVEL };
    let guess = JoinSecret("00".repeat(16));

    // Before join requests had to be signed, this one was answered with the state secret.
    let mut unsigned = serde_json::to_value(&joiner)?;
    unsigned["secret"] = json!(guess);
    let signed_by_another = JoinRequest::new(guess.clone(), joiner.clone(), &own);
    let with_its_own_key =
        JoinRequest::new(guess, Joiner { public_key: own.public_key(), ..joiner }, &own);
    Ok(vec![
        unsigned,
        serde_json::to_value(signed_by_another)?,
        serde_json::to_value(with_its_own_key)?,
    ])
}

/// Checks that a stranger cannot join the cluster by using a master's public name and key. Every
/// forged request must get a 4xx status, and must not reveal the state secret (the cluster's
/// encryption key).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joins_forged_with_a_masters_name_and_public_key_are_refused_and_audited()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 1).await?;
    let ca = test_cluster.cluster.ca_fingerprint.parse()?;
    let stranger = Stranger(TlsConnector::from(Arc::new(client(&Trust::Fingerprint(ca))?)));

    let port = test_cluster.cluster.fleet.ports().api;
    let masters: Vec<(String, SocketAddr)> = test_cluster
        .cluster
        .fleet
        .masters
        .iter()
        .map(|master| (master.name.clone(), (master.address, port).into()))
        .collect();
    let before = test_cluster.cluster.client(0).send(ShowClusterStatus).await?.value;

    // Read each master's public key from its certificate, and send the forgeries to all masters.
    for (name, address) in &masters {
        let (key, _) = stranger.join(*address, &json!({})).await?;
        for forgery in forgeries(name, key)? {
            let asked = masters.iter().map(|(_, asked)| stranger.join(*asked, &forgery));
            for (_, response) in futures::future::try_join_all(asked).await? {
                assert!(response.starts_with("HTTP/1.1 4"), "{forgery} was answered {response}");
                assert!(!response.contains("state_secret"), "{response}");
            }
        }
    }

    // The membership is unchanged, and the cluster still works.
    let mut client = test_cluster.cluster.client(0);
    let after = test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;

    let endpoints_of = |status: &ClusterStatus| -> Vec<_> {
        status
            .members
            .iter()
            .map(|member| (member.name.clone(), member.endpoints.clone()))
            .collect()
    };

    assert_eq!(
        (endpoints_of(&after), after.master_list, after.quorum),
        (endpoints_of(&before), before.master_list, true)
    );

    let pinged =
        jobs::run(&mut client, &jobs::for_all("test.ping", &[]), Duration::from_secs(20)).await?;
    assert_eq!(pinged.returns.len(), 1);

    // The refusals are in the audit log, under the stranger's address.
    let query = AuditQuery {
        action: Some("cluster.join".into()),
        refused: true,
        limit: Some(1000),
        ..AuditQuery::default()
    };
    let audit = client.send(ListAudit.query(&query)).await?.value;
    let from_stranger =
        audit.entries.iter().filter(|entry| entry.actor.starts_with("127.")).count();
    assert!(from_stranger > 0, "it was not recorded: {audit:?}");
    Ok(())
}

/// Checks that the name in a refused join request is truncated before it is logged or audited.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_with_a_huge_name_fills_neither_the_log_nor_the_audit_log() -> anyhow::Result<()>
{
    let test_cluster = RealCluster::start(1, 0).await?;
    let ca = test_cluster.cluster.ca_fingerprint.parse()?;
    let stranger = Stranger(TlsConnector::from(Arc::new(client(&Trust::Fingerprint(ca))?)));
    let master = &test_cluster.cluster.fleet.masters[0];
    let port = test_cluster.cluster.fleet.ports().api;
    let name = "x".repeat(900_000);
    for forgery in forgeries(&name, PublicKey([1; 32]))? {
        let (_, response) = stranger.join((master.address, port).into(), &forgery).await?;
        assert!(response.starts_with("HTTP/1.1 4"), "{response}");
    }

    // Both logs contain the name, but only in truncated form.
    let log = std::fs::read_to_string(master.dir.join("log"))?;
    let query = AuditQuery { action: Some("cluster.join".into()), ..AuditQuery::default() };
    let audit = test_cluster
        .cluster
        .client(0)
        .send(ListAudit.query(&query).undecoded())
        .await?
        .value
        .to_string();

    for written in [log, audit] {
        assert!(
            written.contains(&name[..20]) && !written.contains(&name[..2000]),
            "{} bytes",
            written.len()
        );
    }

    Ok(())
}
