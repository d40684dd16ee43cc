//! Finds the address of the demo cluster's web UI, and checks that the token that the demo prints
//! can sign in there.

use saltern_fleet::bring_up::Cluster;
use saltern_fleet::web_session::WebSession;

/// The address of a web UI and a token with which signing in succeeded.
#[derive(Debug, Clone, serde::Serialize)]
pub struct WebLogin {
    /// The URL of the web UI.
    pub address: String,
    /// The API token to sign in with.
    pub token: String,
}

/// Signs in to the web UI of the first running master, as a browser would, and checks that the
/// start page loads. Returns the address and the token that were used.
///
/// Fails if no master is running, its token file cannot be read, or signing in does not work.
pub(crate) async fn sign_in(cluster: &Cluster) -> anyhow::Result<WebLogin> {
    let session = WebSession::sign_in(cluster).await?;
    session.page("/ui/").await?;

    Ok(WebLogin { address: format!("https://{}/ui/", session.host), token: session.token })
}
