//! Looks at masters and at this machine; judges nothing.

use super::judge::{Local, Reached};
use procfs::process::{LimitValue, Process, all_processes};
use rustls::pki_types::ServerName;
use saltern_client::tls::{self, Trust};
use saltern_pubsub::clock::SystemClock;
use saltern_wire::api::{ClusterStatus, MemberStatus};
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

/// How long one port may take to answer: a few round trips to the other side of the world.
const PATIENCE: Duration = Duration::from_secs(3);

/// Synced writes that are timed; at 20 ms each they take a second.
const SYNCS: usize = 50;

/// Bytes of one synced write: about what one small batch of the log is.
const SYNC_BYTES: usize = 4_096;

/// Longest head of an answer that is read for the time in it.
const HEAD_BYTES_MAX: usize = 8_192;

/// Reaches every port of every master, all at once.
pub async fn masters(status: &ClusterStatus) -> Vec<Reached> {
    let reach = status.members.iter().map(|member| reach(member, status.ca_fingerprint));
    futures::future::join_all(reach).await
}

async fn reach(member: &MemberStatus, ca: Fingerprint) -> Reached {
    let ends = &member.endpoints;
    let named = [
        ("fan-out", &ends.fanout),
        ("sessions", &ends.session),
        ("masters", &ends.mesh),
        ("API", &ends.api),
    ];

    let open = named
        .map(|(what, address)| async move { (what, address.to_string(), closed(address).await) });
    let ports = futures::future::join_all(open).await;
    let (certificate, clock_ahead_s) = match timeout(PATIENCE, greet(&ends.api, ca)).await {
        Ok(Ok((days, ahead))) => (Some(Ok(days)), ahead),
        Ok(Err(Greeting::Refused(cause))) => (Some(Err(cause)), None),
        Ok(Err(Greeting::Unreached)) | Err(_) => (None, None),
    };
    Reached { name: member.name.clone(), ports, certificate, clock_ahead_s }
}

/// The system's error if the port cannot be reached.
async fn closed(address: &Address) -> Option<String> {
    match timeout(PATIENCE, TcpStream::connect((address.host(), address.port()))).await {
        Ok(Ok(_)) => None,
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some(format!("silent for {} s", PATIENCE.as_secs())),
    }
}

/// Why nothing is known of a certificate.
enum Greeting {
    /// No connection, which the check of the ports reports already.
    Unreached,
    /// It is not believed.
    Refused(String),
}

/// Shakes hands with an API: days until its certificate ends, and how far its clock is ahead.
async fn greet(address: &Address, ca: Fingerprint) -> Result<(i64, Option<i64>), Greeting> {
    let refused = |error: &dyn std::fmt::Display| Greeting::Refused(error.to_string());
    let config = tls::client(&Trust::Fingerprint(ca)).map_err(|error| refused(&error))?;
    let name = ServerName::try_from(address.host().to_owned()).map_err(|error| refused(&error))?;
    let stream = TcpStream::connect((address.host(), address.port()))
        .await
        .map_err(|_| Greeting::Unreached)?;
    let mut stream = tokio_rustls::TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await
        .map_err(|error| refused(&error))?;
    let now = SystemClock::new().wall_unix_micros() / 1_000_000;
    let now = cast::saturating::<i64>(now);
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let ends = certificate.and_then(|certificate| {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        Some(parsed.validity().not_after.timestamp())
    });
    let ends = ends.ok_or_else(|| Greeting::Refused("it cannot be read".into()))?;
    Ok(((ends - now) / 86_400, told_time(&mut stream).await.map(|told| told - now)))
}

/// The time in the head of an answer.
async fn told_time<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin>(
    stream: &mut S,
) -> Option<i64> {
    stream
        .write_all(b"GET /livez HTTP/1.1\r\nhost: saltern\r\nconnection: close\r\n\r\n")
        .await
        .ok()?;

    let mut head = Vec::new();
    let mut piece = [0; 1_024];
    while head.len() < HEAD_BYTES_MAX && !head.windows(4).any(|window| window == b"\r\n\r\n") {
        let read = stream.read(&mut piece).await.ok()?;
        if read == 0 {
            break;
        }
        head.extend_from_slice(&piece[..read]);
    }

    date(&String::from_utf8_lossy(&head))
}

/// The seconds since 1970 of the line `date:` of a head.
fn date(head: &str) -> Option<i64> {
    let line = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("date").then(|| value.trim().to_owned())
    })?;
    let parsed = jiff::fmt::rfc2822::parse(&line.replace("GMT", "+0000")).ok()?;
    Some(parsed.timestamp().as_second())
}

/// Measures this machine, with `dir` as the place of the data.
pub async fn machine(dir: &Path) -> Local {
    let path = dir.to_path_buf();
    let measured = tokio::task::spawn_blocking(move || {
        let space = rustix::fs::statvfs(&path).ok();
        let space = space.map(|disk| {
            (
                disk.f_bavail.saturating_mul(disk.f_frsize),
                disk.f_blocks.saturating_mul(disk.f_frsize),
            )
        });
        (syncs(&path), space, files_max())
    });

    let (sync_us, space, files_max) =
        measured.await.unwrap_or((Err("it was given up".into()), None, BTreeMap::new()));
    Local {
        dir: dir.display().to_string(),
        sync_us: Some(sync_us),
        space,
        files_max,
        clock_synced: clock_synced().await,
    }
}

/// Times synced writes into a file of its own, which is taken away again: median and 99th
/// percentile, in microseconds.
fn syncs(dir: &Path) -> Result<(u64, u64), String> {
    let clock = SystemClock::new();
    let mut file = tempfile::Builder::new()
        .prefix(".saltern-doctor-")
        .tempfile_in(dir)
        .map_err(|error| error.to_string())?;

    let mut took = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let begun = clock.monotonic();
        file.write_all(&[0x5a; SYNC_BYTES])
            .and_then(|()| file.as_file().sync_data())
            .map_err(|error| error.to_string())?;
        took.push(cast::micros(clock.monotonic().saturating_sub(begun)));
    }

    took.sort_unstable();
    Ok((took[SYNCS / 2], took[SYNCS * 99 / 100]))
}

/// Most open files of every master that runs here, by process id. Processes that may not be looked
/// at are left out.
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

/// What systemd says of the clock; nothing where there is no systemd.
async fn clock_synced() -> Option<bool> {
    let mut command = tokio::process::Command::new("timedatectl");
    command.args(["show", "--property=NTPSynchronized", "--value"]).kill_on_drop(true);
    let output =
        timeout(PATIENCE, command.stdin(std::process::Stdio::null()).output()).await.ok()?.ok()?;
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
    fn what_the_system_says_is_read() {
        assert_eq!(
            date(
                "HTTP/1.1 200 OK\r\n\
                 content-length: 3\r\n\
                 Date: Mon, 23 Nov 2026 00:09:15 GMT\r\n\
                 \r\n"
            ),
            Some(1_795_392_555)
        );

        assert_eq!(date("HTTP/1.1 200 OK\r\n\r\n"), None);
        let myself = Process::myself().expect("/proc is mounted");
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        assert_eq!(open_files(&myself), Some(limit.unwrap_or(u64::MAX)));

        let dir = tempfile::tempdir().expect("a directory");
        let (p50, p99) = syncs(dir.path()).expect("it can be written");
        assert!(p50 <= p99, "{p50} {p99}");

        let left: Vec<_> = std::fs::read_dir(dir.path()).expect("a directory").collect();
        assert!(left.is_empty(), "{left:?}");

        // A directory of this test's own: packages of the system may make /nonexistent, which they
        // call a home.
        assert!(syncs(&dir.path().join("missing")).is_err());
    }
}
