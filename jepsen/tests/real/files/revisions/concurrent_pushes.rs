//! Two operators push files at the same time, through two different masters.
//!
//! A proxy in front of each master holds back the upload until both clients have learned which
//! revision they replace. The pushes therefore conflict, however slow the machine is.

use super::steps::{current_commit, pushed_commit};
use anyhow::ensure;
use saltern_jepsen::real::{RealCluster, describe_output};
use std::io;
use std::path::PathBuf;
use std::process::Output;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

/// The number of file uploads that have reached the test's proxies. Each proxy holds its upload
/// back until both have arrived.
type UploadCount = watch::Sender<usize>;

/// Pushes through two masters at once, and checks that one push becomes current while the other is
/// refused.
pub async fn two_pushes_leave_one_winner(test_cluster: &RealCluster) -> anyhow::Result<()> {
    let uploads = UploadCount::new(0);
    let (first, second) = tokio::try_join!(
        push_through_proxy(test_cluster, 0, &uploads),
        push_through_proxy(test_cluster, 1, &uploads)
    )?;
    let (won, refused) = if first.status.success() { (first, second) } else { (second, first) };
    ensure!(
        refused.status.code() == Some(1) && describe_output(&refused).contains("again"),
        "{}",
        describe_output(&refused)
    );
    ensure!(
        current_commit(test_cluster, 2).await? == Some(pushed_commit(&won)?),
        "the winner is not current"
    );
    Ok(())
}

/// Runs `saltern files push` against master number `at` through a proxy, and returns the command's
/// output.
///
/// Two such pushes race. They share the counter `uploads`, with which each proxy delays its upload
/// until the other push has got as far.
async fn push_through_proxy(
    test_cluster: &RealCluster,
    at: usize,
    uploads: &UploadCount,
) -> anyhow::Result<Output> {
    let tree = tempfile::tempdir_in(test_cluster.dir.path())?;
    std::fs::write(tree.path().join("copy"), format!("rival {at}"))?;
    let socket = test_cluster.dir.path().join(format!("proxy-{at}.sock"));
    let proxy = UnixListener::bind(&socket)?;
    let mut command = tokio::process::Command::new(&test_cluster.cluster.fleet.binaries().cli);
    command.args(["files", "push", "-o", "json"]).arg(tree.path());

    // Serve the command's connections until it exits.
    let mut output = std::pin::pin!(
        command.env("SALTERN_SERVER", format!("unix://{}", socket.display())).output()
    );
    loop {
        tokio::select! {
            output = &mut output => {
                // Count this push in any case. If the command exited before its upload, the other
                // push would otherwise wait forever.
                uploads.send_modify(|count| *count += 1);
                return Ok(output?);
            }
            client = proxy.accept() => {
                let master_socket = test_cluster.cluster.fleet.masters[at].socket();
                tokio::spawn(forward(client?.0, master_socket, uploads.clone()));
            }
        }
    }
}

/// Relays one client connection to the master's socket. An upload is held back until two uploads
/// have been counted in `uploads`.
async fn forward(client: UnixStream, master: PathBuf, uploads: UploadCount) -> io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut responses, mut to_master) = UnixStream::connect(master).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });

    let mut buffer = [0; 4096];
    while let length @ 1.. = requests.read(&mut buffer).await? {
        if buffer[..length].starts_with(b"POST /v1/files/push") {
            uploads.send_modify(|count| *count += 1);
            uploads.subscribe().wait_for(|count| *count >= 2).await.map_err(io::Error::other)?;
        }
        to_master.write_all(&buffer[..length]).await?;
    }
    Ok(())
}
