//! Probes the masters and measures this machine for `saltern doctor`. The module `judge` evaluates
//! the results.

use super::judge::{LocalMeasurements, MasterProbe};
use procfs::process::{LimitValue, Process, all_processes};
use rustls::pki_types::ServerName;
use saltern_api_types::{ClusterStatus, MemberStatus};
use saltern_client::tls::{self, Trust};
use saltern_system::clock::SystemClock;
use saltern_wire::cast;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::io::{Address, Clock};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The timeout for one probe. It allows a few round trips to the other side of the world.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of synced writes that are timed. At 20 ms each, they take one second.
const SYNCS: usize = 50;

/// The size of one synced write in bytes, which is about that of a small batch of log entries.
const SYNC_BYTES: usize = 4_096;

/// The maximum number of bytes of an HTTP response that are read. It has only a few short lines.
const RESPONSE_BYTES_MAX: usize = 8_192;

/// Probes the ports, certificate and clock of all masters concurrently.
pub async fn probe_masters(status: &ClusterStatus) -> Vec<MasterProbe> {
    let probes = status.members.iter().map(|member| probe_master(member, status.ca_fingerprint));
    futures::future::join_all(probes).await
}

/// Connects to the four ports of one master, and reads its certificate, clock and disk state from
/// the API port. `ca` is the fingerprint of the CA that must have signed the certificate.
async fn probe_master(member: &MemberStatus, ca: Fingerprint) -> MasterProbe {
    let endpoints = &member.endpoints;
    let named = [
        ("publish", &endpoints.fanout),
        ("sessions", &endpoints.session),
        ("masters", &endpoints.mesh),
        ("API", &endpoints.api),
    ];

    let attempts = named.map(|(purpose, address)| async move {
        (purpose, address.to_string(), connect_error(address).await)
    });
    let ports = futures::future::join_all(attempts).await;

    let mut probe = MasterProbe { name: member.name.clone(), ports, ..MasterProbe::default() };
    match timeout(PROBE_TIMEOUT, probe_api(&endpoints.api, ca)).await {
        Ok(Ok(api)) => {
            probe.certificate = Some(Ok(api.certificate_days));
            probe.clock_ahead_s = api.clock_ahead_s;
            probe.disk_failure = api.disk_failure;
        }
        Ok(Err(HandshakeFailure::Untrusted(cause))) => probe.certificate = Some(Err(cause)),
        Ok(Err(HandshakeFailure::Unreachable)) | Err(_) => {}
    }
    probe
}

/// Tries a TCP connection to `address`. Returns the error text, or `None` if it succeeds.
async fn connect_error(address: &Address) -> Option<String> {
    match timeout(PROBE_TIMEOUT, TcpStream::connect((address.host(), address.port()))).await {
        Ok(Ok(_)) => None,
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some(format!("timed out after {} s", PROBE_TIMEOUT.as_secs())),
    }
}

/// The information that one connection to a master's API provides.
struct ApiProbe {
    /// The number of days until the certificate expires.
    certificate_days: i64,
    /// The number of seconds by which the master's clock is ahead, if it reported its time.
    clock_ahead_s: Option<i64>,
    /// The master's message, if its free disk space is below its reserve.
    disk_failure: Option<String>,
}

/// The reason why a master's certificate could not be checked.
enum HandshakeFailure {
    /// The TCP connection failed, which the port check already reports.
    Unreachable,
    /// The TLS handshake failed or the certificate is unreadable. Holds the reason.
    Untrusted(String),
}

/// Makes a TLS connection to a master's API, checks its certificate against the CA with fingerprint
/// `ca`, and requests its readiness checks.
async fn probe_api(address: &Address, ca: Fingerprint) -> Result<ApiProbe, HandshakeFailure> {
    let refused = |error: &dyn std::fmt::Display| HandshakeFailure::Untrusted(error.to_string());
    let config = tls::client(&Trust::Fingerprint(ca)).map_err(|error| refused(&error))?;
    let name = ServerName::try_from(address.host().to_owned()).map_err(|error| refused(&error))?;
    let stream = TcpStream::connect((address.host(), address.port()))
        .await
        .map_err(|_| HandshakeFailure::Unreachable)?;
    let mut stream = tokio_rustls::TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await
        .map_err(|error| refused(&error))?;

    let now = SystemClock::new().wall_unix_micros() / 1_000_000;
    let now = cast::saturating::<i64>(now);
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let expires = certificate.and_then(|certificate| {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        Some(parsed.validity().not_after.timestamp())
    });
    let expires = expires
        .ok_or_else(|| HandshakeFailure::Untrusted("cannot parse the certificate".into()))?;

    let response = fetch_readiness(&mut stream).await;
    Ok(ApiProbe {
        certificate_days: (expires - now) / 86_400,
        clock_ahead_s: parse_date_header(&response).map(|server_time| server_time - now),
        disk_failure: parse_disk_failure(&response),
    })
}

/// Requests a master's readiness checks over `stream`, and returns the HTTP response with its head.
/// If the connection fails, returns the part that has arrived.
async fn fetch_readiness<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin>(
    stream: &mut S,
) -> String {
    let request = b"GET /readyz?verbose HTTP/1.1\r\nhost: saltern\r\nconnection: close\r\n\r\n";
    if stream.write_all(request).await.is_err() {
        return String::new();
    }

    let mut response = Vec::new();
    let mut buffer = [0; 1_024];
    while response.len() < RESPONSE_BYTES_MAX {
        let Ok(read @ 1..) = stream.read(&mut buffer).await else { break };
        response.extend_from_slice(&buffer[..read]);
    }

    String::from_utf8_lossy(&response).into_owned()
}

/// Returns the message of the check `disk_space` in a response of `/readyz?verbose`, if it failed.
fn parse_disk_failure(response: &str) -> Option<String> {
    response.lines().find_map(|line| line.strip_prefix("[-] disk_space failed: ")).map(Into::into)
}

/// Parses the `Date` header of an HTTP response head into Unix seconds.
fn parse_date_header(head: &str) -> Option<i64> {
    let line = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("date").then(|| value.trim().to_owned())
    })?;
    let parsed = jiff::fmt::rfc2822::parse(&line.replace("GMT", "+0000")).ok()?;
    Some(parsed.timestamp().as_second())
}

/// Measures this machine: the fsync latency and free space in the data directory `dir`, the
/// masters' open-file limits, and clock synchronisation.
pub async fn measure_this_machine(dir: &Path) -> LocalMeasurements {
    let path = dir.to_path_buf();
    let measured = tokio::task::spawn_blocking(move || {
        let space = rustix::fs::statvfs(&path).ok();
        let space = space.map(|disk| {
            (
                disk.f_bavail.saturating_mul(disk.f_frsize),
                disk.f_blocks.saturating_mul(disk.f_frsize),
            )
        });
        (measure_sync_latency(&path), space, files_max())
    });

    let (sync_us, space, files_max) = measured.await.unwrap_or((
        Err("the measurement did not finish".into()),
        None,
        BTreeMap::new(),
    ));
    LocalMeasurements {
        dir: dir.display().to_string(),
        dir_exists: dir.exists(),
        sync_us: Some(sync_us),
        space,
        files_max,
        clock_synced: clock_synced().await,
    }
}

/// Times synced writes to a temporary file in `dir`, and returns the median and the 99th percentile
/// in microseconds. The file is removed afterwards.
fn measure_sync_latency(dir: &Path) -> Result<(u64, u64), String> {
    let clock = SystemClock::new();
    let mut file = tempfile::Builder::new()
        .prefix(".saltern-doctor-")
        .tempfile_in(dir)
        .map_err(|error| error.to_string())?;

    let mut latencies = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let start = clock.monotonic();
        file.write_all(&[0x5a; SYNC_BYTES])
            .and_then(|()| file.as_file().sync_data())
            .map_err(|error| error.to_string())?;
        latencies.push(cast::micros(clock.monotonic().saturating_sub(start)));
    }

    latencies.sort_unstable();
    Ok((latencies[SYNCS / 2], latencies[SYNCS * 99 / 100]))
}

/// Returns the open-file limit of each `saltern-master` process on this machine, by process id.
/// Processes that this user may not inspect are omitted.
fn files_max() -> BTreeMap<u32, u64> {
    let Ok(processes) = all_processes() else { return BTreeMap::new() };

    processes
        .flatten()
        .filter(|process| process.stat().is_ok_and(|stat| stat.comm == "saltern-master"))
        .filter_map(|master| Some((master.pid.cast_unsigned(), open_files(&master)?)))
        .collect()
}

/// Returns the soft limit on the open files of `process`, or `None` if it cannot be read.
fn open_files(process: &Process) -> Option<u64> {
    match process.limits().ok()?.max_open_files.soft_limit {
        LimitValue::Value(limit) => Some(limit),
        LimitValue::Unlimited => Some(u64::MAX),
    }
}

/// Returns whether systemd reports the clock as synchronised, or `None` if `timedatectl` gives no
/// result, as on a system without systemd.
async fn clock_synced() -> Option<bool> {
    let mut command = tokio::process::Command::new("timedatectl");
    command.args(["show", "--property=NTPSynchronized", "--value"]).kill_on_drop(true);
    let output = timeout(PROBE_TIMEOUT, command.stdin(std::process::Stdio::null()).output())
        .await
        .ok()?
        .ok()?;
    match String::from_utf8_lossy(&output.stdout).trim() {
        "yes" => Some(true),
        "no" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_header_file_limit_and_sync_latency_are_read() {
        assert_eq!(
            parse_date_header(
                "HTTP/1.1 200 OK\r\n\
                 content-length: 3\r\n\
                 Date: Mon, 23 Nov 2026 00:09:15 GMT\r\n\
                 \r\n"
            ),
            Some(1_795_392_555)
        );

        assert_eq!(parse_date_header("HTTP/1.1 200 OK\r\n\r\n"), None);

        let myself = Process::myself().expect("/proc is mounted");
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        assert_eq!(open_files(&myself), Some(limit.unwrap_or(u64::MAX)));

        let dir = tempfile::tempdir().expect("a directory");
        let (p50, p99) = measure_sync_latency(dir.path()).expect("it can be written");
        assert!(p50 <= p99, "{p50} {p99}");

        let left: Vec<_> = std::fs::read_dir(dir.path()).expect("a directory").collect();
        assert!(left.is_empty(), "{left:?}");

        // Use a missing path inside the test's own directory. `/nonexistent` may exist, because
        // some system packages create it as a home directory.
        assert!(measure_sync_latency(&dir.path().join("missing")).is_err());
    }
}
