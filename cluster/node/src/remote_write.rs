//! Runs remote write on a master: asks the other masters for their status, and posts with `curl`.
//!
//! [`saltern_statistics::remote_write`] decides what is sent.

use crate::node::Node;
use saltern_config::remote_write::RemoteWrite;
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_statistics::remote_write::{HEADERS, Peers, PostError, Receiver, Reply, Sender};
use saltern_system::curl;
use saltern_wire::io::{Disk, read_secret};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two rounds, which is also the pause before a retry. Each request starts a
/// process, so rows are collected for this long.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);

/// The time within which the receiver must respond. Prometheus allows as much by default.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The time after which another master counts as gone. It is generous, because the rows of a master
/// that is merely slow would be sent twice.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts to send statistics as `config` says, until `node` stops.
pub fn start(config: RemoteWrite, node: &Node) {
    let job = config.job.clone();
    let receiver = HttpReceiver { config: Arc::new(config), disk: Arc::clone(&node.io.disk) };
    let sender = Sender::new(
        node.statistics.clone(),
        receiver,
        job,
        Arc::clone(&node.io.clock),
        node.remote_write.clone(),
    );

    let sending = run(sender, node.consensus.clone());
    node.tasks().spawn(node.stopping().clone().run_until_cancelled_owned(sending));
}

/// Runs one round after another. Never returns.
async fn run(mut sender: Sender<HttpReceiver>, consensus: Consensus) {
    loop {
        let peers = ask_peers(&consensus).await;
        sender.run_round(&peers).await;
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}

/// Asks all other masters for their status.
async fn ask_peers(consensus: &Consensus) -> Peers {
    let asked_at = consensus.clock().monotonic();
    let others = consensus.mesh().listed().into_iter().filter(|id| *id != consensus.id());
    let requests = others.map(|id| async move {
        match consensus.mesh().call(id, Channel::Control, &Request::Probe, PEER_TIMEOUT).await {
            Ok(Response::Probe { remote_write: Some(status), .. }) => Some((id, *status)),
            Ok(_) | Err(_) => None,
        }
    });

    let statuses = futures::future::join_all(requests).await.into_iter().flatten().collect();
    Peers { asked_at, statuses }
}

/// The configured receiver.
struct HttpReceiver {
    config: Arc<RemoteWrite>,
    disk: Arc<dyn Disk>,
}

impl Receiver for HttpReceiver {
    async fn post(&self, body: Vec<u8>) -> Result<Reply, PostError> {
        // The credentials are read for each request, so that they can change without a restart.
        let config = Arc::clone(&self.config);
        let disk = Arc::clone(&self.disk);
        let reading = tokio::task::spawn_blocking(move || curl_options(&config, disk.as_ref()));
        let options = reading.await.map_err(|error| PostError::Credentials(error.to_string()))?;
        let options = options.map_err(PostError::Credentials)?;

        let posted = saltern_http::post(options, body, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX).await;
        let saltern_http::Response { status, body } =
            posted.map_err(|error| PostError::NoResponse(error.to_string()))?;
        Ok(Reply { status, body: String::from_utf8_lossy(&body).into_owned() })
    }
}

/// Returns the options of `curl` for a request. Fails if the credentials cannot be read.
fn curl_options(
    config: &RemoteWrite,
    disk: &dyn Disk,
) -> Result<Vec<(&'static str, String)>, String> {
    let mut options = vec![("url", config.url.clone())];
    let configured = config.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let headers = configured.chain(HEADERS);
    options.extend(headers.map(|(name, value)| curl::header(name, value)));

    let secret = |file: &Path| read_secret(disk, file).map_err(|error| error.to_string());
    if let Some(file) = &config.token_file {
        options.push(("header", format!("Authorization: Bearer {}", secret(file)?)));
    }
    if let (Some(user), Some(file)) = (&config.username, &config.password_file) {
        options.push(("user", format!("{user}:{}", secret(file)?)));
    }

    // In `cert`, an unescaped colon would begin a password.
    let text = |file: &Path| file.display().to_string();
    options.extend(config.ca_file.as_deref().map(|file| ("cacert", text(file))));
    options
        .extend(config.cert_file.as_deref().map(|file| ("cert", text(file).replace(':', "\\:"))));
    options.extend(config.key_file.as_deref().map(|file| ("key", text(file))));
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::disk::SystemDisk;
    use serde_json::json;

    #[test]
    fn a_token_is_read_from_its_file_and_is_never_quoted_in_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("token");
        let config = json!({"url": "http://a/", "token_file": file, "headers": {"Tenant": "b"}});
        let config: RemoteWrite = serde_json::from_value(config).expect("valid options");

        let error = curl_options(&config, &SystemDisk).expect_err("no file");
        assert!(error.contains("cannot use the credentials in"), "{error}");
        assert!(error.contains("the file does not exist"), "{error}");

        std::fs::write(&file, "hunter2\nHost: other\n").expect("a file");
        let error = curl_options(&config, &SystemDisk).expect_err("two lines");
        assert!(error.contains("the file must have exactly one line of text"), "{error}");
        assert!(!error.contains("hunter2"), "{error}");

        std::fs::write(&file, "hunter2\n").expect("a file");
        let options = curl_options(&config, &SystemDisk).expect("options");
        for header in ["Authorization: Bearer hunter2", "Tenant: b", "Content-Encoding: snappy"] {
            assert!(options.contains(&("header", header.to_owned())), "{options:?}");
        }
    }
}
