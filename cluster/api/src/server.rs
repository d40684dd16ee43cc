//! Serves the API and the web UI on the Unix socket and on the TLS port.

use crate::download;
use crate::http::panic::ErrorFormat;
use crate::http::serve::serve_tcp;
use crate::http::{Caller, ConnectionContext, HttpError, serve_plain, serve_tls, serve_unix};
use crate::routes::statistics::refresh_summaries;
use crate::routes::{Api, Pages, router};
use axum::Router;
use axum::http::Extensions;
use axum::middleware::map_response;
use axum::response::Response;
use saltern_api_types::ApiErrorCode;
use saltern_consensus::pki::browser::WebCertificate;
use saltern_consensus::pki::{PkiError, tls};
use saltern_consensus::replica::Replica;
use saltern_node::Node;
use saltern_pubsub::congestion::Congestion;
use saltern_pubsub::zmq::{HttpConnection, Violations};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The interval for collecting the protocol and limit violations that the ZMTP proxy, which guards
/// the ZeroMQ ports, has recorded.
const VIOLATIONS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Spawns the tasks that serve the API and the web UI's `pages` on both listeners, until `node`
/// stops. `congestion` is the TCP congestion control to use, and `browser_certificate` is the TLS
/// certificate that is presented to browsers.
///
/// Fails if no TLS configuration can be built from the master's credentials.
pub fn serve(
    api: &Arc<Api>,
    pages: Pages,
    unix: UnixListener,
    tcp: TcpListener,
    congestion: Congestion,
    browser_certificate: WebCertificate,
    node: &Node,
) -> Result<(), PkiError> {
    if let WebCertificate::Own(certificate) = &browser_certificate {
        api.watch_certificate(Arc::clone(certificate));
    }

    let tls = Arc::new(tls::api_and_browser_server(&api.credentials, browser_certificate)?);
    let router = router_with_pages(api, pages);
    let tasks = node.tasks();
    let stop = node.stopping();
    let context =
        || ConnectionContext::new(router.clone(), Arc::clone(api.rejections()), stop.clone());

    if let Some(proxy) = &api.proxy {
        tasks.spawn(report_violations(
            Arc::clone(&proxy.violations),
            Arc::clone(api),
            stop.clone(),
        ));
    }

    let replica: Arc<dyn Replica> = Arc::new(api.consensus.clone());
    tasks.spawn(api.history.clone().listen(api.presence.clone(), replica, stop.clone()));
    tasks.spawn(refresh_summaries(Arc::clone(api), stop.clone()));
    tasks.spawn(serve_unix(unix, context(), tasks.clone()));
    tasks.spawn(serve_tls(tcp, congestion, tls, context(), tasks.clone()));
    Ok(())
}

/// Spawns the task that serves minion binaries on the HTTP `connections` of the session port, until
/// `node` stops.
pub fn serve_downloads(api: &Arc<Api>, connections: mpsc::Receiver<HttpConnection>, node: &Node) {
    let router = download::router(Arc::clone(api));
    let context =
        ConnectionContext::new(router, Arc::clone(api.rejections()), node.stopping().clone())
            .with_connections_max(download::CONNECTIONS_MAX);
    let tasks = node.tasks();
    tasks.spawn(serve_plain(connections, download::DURATION_MAX, context, tasks.clone()));
}

/// Returns the routes of the API and of the web UI's `pages`.
pub fn router_with_pages(api: &Arc<Api>, pages: Pages) -> Router {
    router(Arc::clone(api), Some(pages))
}

/// Returns the routes of the API without the web UI, for calls within this process.
pub fn router_without_pages(api: &Arc<Api>) -> Router {
    router(Arc::clone(api), None)
}

/// Spawns the task that serves the `routes` of salt-api on `tcp`, until `node` stops. The listener
/// has the same limits as that of the API. It speaks plain HTTP if `tls` is `None`.
pub fn serve_salt_api(
    api: &Arc<Api>,
    routes: Router,
    error_format: ErrorFormat,
    tcp: TcpListener,
    congestion: Congestion,
    tls: Option<rustls::ServerConfig>,
    node: &Node,
) {
    let rejections = Arc::clone(api.rejections());
    let api = Arc::clone(api);
    let counted = routes.layer(map_response(move |response: Response| {
        api.metrics.record_salt_api_response(response.status());
        std::future::ready(response)
    }));

    let context = ConnectionContext::new(counted, rejections, node.stopping().clone())
        .with_error_format(error_format);
    let tasks = node.tasks();
    tasks.spawn(serve_tcp(tcp, congestion, tls.map(Arc::new), context, tasks.clone()));
}

/// Counts a request without a token on `connection` like a failed authentication. Returns whether
/// the client's address is still within the limit on those.
pub fn admit_anonymous(api: &Api, connection: &Extensions) -> bool {
    let anonymous = Err(HttpError::new(ApiErrorCode::Denied, String::new()));
    let counted = api.authenticator().limit_rate(connection.get::<Caller>().copied(), anonymous);
    !counted.is_err_and(|error| error.0.code == ApiErrorCode::Busy)
}

/// Passes the ZMTP proxy's violations to the rejection log: which peers it refused or disconnected,
/// and why.
async fn report_violations(violations: Arc<Violations>, api: Arc<Api>, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = api.consensus.next_period(VIOLATIONS_POLL_INTERVAL) => {}
        }
        for violation in violations.take_new().violations {
            let data = serde_json::json!({
                "port": violation.port,
                "reason": violation.reason,
                "count": violation.count,
            });
            api.rejections().report("zmtp_proxy", &violation.address.to_string(), data);
        }
    }
}
