//! Minions and operators that reach the masters only through a proxy.

mod haproxy;

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_one_address_tries_again_when_its_connection_breaks() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 0).await?;
    let shell = Shell::of(&test_cluster)?;
    let token = shell.run("saltern token create outside --role viewer")?;

    // Imitate a load balancer whose first backend has just died: drop the first connection and
    // forward the second.
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let api =
        (test_cluster.cluster.fleet.masters[0].address, test_cluster.cluster.fleet.ports().api);
    let _balancer = AbortOnDropHandle::new(tokio::spawn(async move {
        drop(listener.accept().await?);
        let (mut client, _) = listener.accept().await?;
        tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(api).await?).await
    }));

    let pin = &test_cluster.cluster.ca_fingerprint;
    shell.run(&format!(
        "SALTERN_TOKEN={token} saltern --server https://{address} --ca-fingerprint {pin} key list"
    ))?;
    Ok(())
}
