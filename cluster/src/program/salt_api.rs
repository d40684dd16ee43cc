//! Opens the listener of the compatible salt-api, and connects it to the master's own API.

use super::MasterCliError;
use saltern_api::http::{ListenError, bind_tcp, origin, serve};
use saltern_api::routes::Api;
use saltern_api::server;
use saltern_config::Config;
use saltern_config::salt_api::SaltApiConfig;
use saltern_consensus::pki::browser::WebCertificate;
use saltern_consensus::pki::reloading::ReloadingCertificate;
use saltern_consensus::pki::{Credentials, PkiError, tls};
use saltern_node::Node;
use saltern_pubsub::congestion::Congestion;
use saltern_salt_api::NativeApi;
use saltern_system::disk::SystemDisk;
use std::sync::Arc;
use tokio::net::TcpListener;

/// The open port of salt-api, which is not served yet.
pub(super) struct Listener {
    tcp: TcpListener,
    options: SaltApiConfig,
    congestion: Congestion,
    /// The certificate in `ssl_crt`, if that is set.
    certificate: Option<Arc<ReloadingCertificate>>,
}

impl Listener {
    /// Opens the port. Returns `None` if salt-api is off.
    ///
    /// Fails if the address cannot be bound, or if one of the configured files is unusable.
    pub(super) fn bind(config: &Config) -> Result<Option<Self>, MasterCliError> {
        let Some(options) = config.salt_api.clone() else { return Ok(None) };
        let certificate = load_files(&options)?;

        let tcp = match bind_tcp(options.address(config.interface)) {
            Err(ListenError::Tcp { address, source }) => {
                let address = address.to_string();
                return Err(MasterCliError::Bind { key: "salt_api", address, source });
            }
            bound => bound?,
        };
        Ok(Some(Self { tcp, options, congestion: config.tcp_congestion.clone(), certificate }))
    }

    /// Serves salt-api until `node` stops. Without a certificate of its own, it presents those of
    /// the API: `web_certificate`, and the one in `credentials`.
    pub(super) fn serve(
        self,
        api: &Arc<Api>,
        credentials: &Credentials,
        web_certificate: WebCertificate,
        node: &Node,
    ) -> Result<(), PkiError> {
        let tls = match self.certificate {
            Some(certificate) => {
                api.watch_certificate(Arc::clone(&certificate));
                Some(tls::https_server(certificate)?)
            }
            None if self.options.disable_ssl => None,
            None => Some(tls::api_and_browser_server(credentials, web_certificate)?),
        };

        let limits = Arc::clone(api);
        let native = NativeApi {
            router: server::router_without_pages(api),
            connection_of: serve::connection_of,
            is_cross_site: origin::is_cross_site,
            admit_anonymous: Box::new(move |connection| {
                server::admit_anonymous(&limits, connection)
            }),
            clock: Arc::clone(&node.io.clock),
            entropy: Arc::clone(&node.io.entropy),
        };
        let router = saltern_salt_api::router(self.options, native);
        let error_format = saltern_salt_api::error_response;
        server::serve_salt_api(api, router, error_format, self.tcp, self.congestion, tls, node);
        Ok(())
    }
}

/// Checks that the files in `options` can be read, and returns the certificate if there is one.
pub(super) fn load_files(
    options: &SaltApiConfig,
) -> Result<Option<Arc<ReloadingCertificate>>, MasterCliError> {
    for path in options.app.iter().chain(&options.static_dir) {
        std::fs::File::open(path)
            .map_err(|source| MasterCliError::File { path: path.display().to_string(), source })?;
    }

    let (Some(chain), Some(key)) = (&options.ssl_crt, &options.ssl_key) else { return Ok(None) };
    Ok(Some(ReloadingCertificate::load(&SystemDisk, chain, key)?))
}
