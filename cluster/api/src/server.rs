//! Serves the routes and the web page on both listeners.

use crate::http::{Door, serve_tls, serve_unix};
use crate::routes::{Api, router};
use rustls::sign::CertifiedKey;
use saltern_consensus::admission::rejections::Witness;
use saltern_consensus::pki::{PkiError, tls};
use saltern_consensus::replica::Replica;
use saltern_members::node::Node;
use saltern_pubsub::zmq::Offences;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener};
use tokio_util::sync::CancellationToken;

/// How often the gate is asked whom it refused.
const OFFENCES_EVERY: Duration = Duration::from_secs(1);

/// Serves both listeners in tasks of the node, until it stops. `page` is shown to browsers.
pub fn serve(
    api: &Arc<Api>,
    unix: UnixListener,
    tcp: TcpListener,
    page: Arc<CertifiedKey>,
    node: &Node,
) -> Result<(), PkiError> {
    let tls = Arc::new(tls::page_server(&api.credentials, page)?);
    let router = router(Arc::clone(api), crate::dashboard::router);
    let (tasks, stop) = (node.tasks(), node.stopping());
    let door = || Door::new(router.clone(), Arc::clone(api.witness()), stop.clone());
    if let Some(gate) = &api.gate {
        tasks.spawn(tell_offences(Arc::clone(&gate.offences), Arc::clone(api.witness()), stop.clone()));
    }
    let replica: Arc<dyn Replica> = Arc::new(api.truth.clone());
    tasks.spawn(api.history.clone().listen(api.presence.clone(), replica, stop.clone()));
    tasks.spawn(serve_unix(unix, door(), tasks.clone()));
    tasks.spawn(serve_tls(tcp, tls, door(), tasks.clone()));
    Ok(())
}

/// Tells the events of the gate: whom it refused or cut, and why, as far as the witness tells anything.
async fn tell_offences(offences: Arc<Offences>, witness: Arc<Witness>, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(OFFENCES_EVERY) => {}
        }
        for offence in offences.take().offences {
            let data = serde_json::json!({ "port": offence.port, "reason": offence.reason, "count": offence.count });
            witness.tell("gate", &offence.address.to_string(), data);
        }
    }
}
