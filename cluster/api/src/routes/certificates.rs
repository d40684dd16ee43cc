//! The operator's own TLS certificates on this master: reloads them, and warns about them.

use super::Api;
use saltern_api_types::{ClusterWarning, Resource};
use saltern_consensus::pki::reloading::ReloadingCertificate;
use saltern_wire::LogicalTime;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which the files are read. Unlike a file watcher, reading also notices a
/// replaced symbolic link or mount.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The remaining validity below which the status warns, as the alert does. An automatic renewal is
/// usually overdue by then.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 24 * 3600);

impl Api {
    /// Reloads `certificate` from its files until this master stops, and includes it in the status
    /// and the metrics.
    pub fn watch_certificate(&self, certificate: Arc<ReloadingCertificate>) {
        self.certificates.lock().push(Arc::clone(&certificate));

        let consensus = self.consensus.clone();
        let io = self.io.clone();
        self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(async move {
            loop {
                consensus.next_period(RELOAD_INTERVAL).await;

                let now = LogicalTime::from_unix_micros(io.clock.wall_unix_micros());
                let certificate = Arc::clone(&certificate);
                let disk = Arc::clone(&io.disk);
                let reload = tokio::task::spawn_blocking(move || certificate.reload(&*disk, now));
                if reload.await.is_err() {
                    // The runtime is shutting down.
                    return;
                }
            }
        }));
    }
}

/// Returns the warnings about this master's certificates that cannot be reloaded or expire soon.
pub(super) fn warnings(api: &Api) -> Vec<ClusterWarning> {
    let now = LogicalTime::from_unix_micros(api.io.clock.wall_unix_micros());
    let mut warnings = Vec::new();
    let mut warn = |text: String, remedy: &str, is_error: bool| {
        warnings.push(ClusterWarning {
            check: "certificates".into(),
            subject: api.credentials.name.clone(),
            about: Some(Resource::Master(api.credentials.name.clone())),
            text,
            remedy: remedy.into(),
            is_error,
        });
    };

    for certificate in api.certificates.lock().iter() {
        if let Some(failure) = certificate.failure() {
            let remedy = "correct the files before this master restarts; until then, the previous \
                          certificate stays in use";
            warn(failure, remedy, true);
        }

        let expires = certificate.expires();
        if expires.since(now) < EXPIRY_WARNING {
            let verb = if expires < now { "expired" } else { "expires" };
            let path = certificate.path().display();
            let time = expires.to_the_second();
            let text = format!("the TLS certificate from {path} {verb} at {time}");
            warn(text, "renew it; the master reloads the files without a restart", expires < now);
        }
    }
    warnings
}
