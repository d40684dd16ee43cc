//! Two operators push at once, through two masters. A proxy before each holds the upload back until
//! both have been told which revision they replace, so that they are rivals however slow the
//! machine is.

use super::steps::{current, pushed};
use anyhow::ensure;
use saltern_jepsen::real::{World, said};
use std::io;
use std::path::PathBuf;
use std::process::Output;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

/// How many uploads have reached the proxies.
type Uploads = watch::Sender<usize>;

pub async fn two_pushes_leave_one_winner(world: &World) -> anyhow::Result<()> {
    let uploads = Uploads::new(0);
    let (first, second) = tokio::try_join!(push(world, 0, &uploads), push(world, 1, &uploads))?;
    let (won, refused) = if first.status.success() { (first, second) } else { (second, first) };
    ensure!(
        refused.status.code() == Some(1) && said(&refused).contains("again"),
        "{}",
        said(&refused)
    );
    ensure!(current(world, 2).await? == Some(pushed(&won)?), "the winner is not current");
    Ok(())
}

async fn push(world: &World, at: usize, uploads: &Uploads) -> anyhow::Result<Output> {
    let tree = tempfile::tempdir_in(world.dir.path())?;
    std::fs::write(tree.path().join("copy"), format!("rival {at}"))?;
    let socket = world.dir.path().join(format!("proxy-{at}.sock"));
    let proxy = UnixListener::bind(&socket)?;
    let mut command = tokio::process::Command::new(&world.cluster.fleet.binaries().cli);
    command.args(["files", "push", "-o", "json"]).arg(tree.path());

    let mut output = std::pin::pin!(
        command.env("SALTERN_SERVER", format!("unix://{}", socket.display())).output()
    );
    loop {
        tokio::select! {
            output = &mut output => {
                // If it ended before its upload, the other one would wait for ever.
                uploads.send_modify(|count| *count += 1);
                return Ok(output?);
            }
            client = proxy.accept() => {
                tokio::spawn(forward(client?.0, world.cluster.fleet.masters[at].socket(), uploads.clone()));
            }
        }
    }
}

async fn forward(client: UnixStream, master: PathBuf, uploads: Uploads) -> io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut answers, mut to_master) = UnixStream::connect(master).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut answers, &mut to_client).await });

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
