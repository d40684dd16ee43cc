//! An operator's own TLS certificate for the API: which clients get it, and how it is reloaded.

use crate::fixture::Fixture;
use crate::shell::check_command_output;
use anyhow::ensure;
use saltern_wait::Wait;
use std::path::Path;
use std::process::Command;

/// Writes a self-signed certificate for `salt.example.org` to `NAME.crt` in `dir`, and its key to
/// `NAME.key`. Returns the lines of a master's configuration that name them.
pub fn issue(dir: &Path, name: &str, days: u32) -> anyhow::Result<String> {
    let arguments = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
         -addext subjectAltName=DNS:salt.example.org -days {days} -keyout {name}.key \
         -out {name}.crt"
    );
    let output = Command::new("openssl").args(arguments.split(' ')).current_dir(dir).output()?;
    check_command_output(&arguments, &output, 0, &[])?;

    let stem = dir.join(name).display().to_string();
    Ok(format!("api_tls_certificate_file: {stem}.crt\napi_tls_key_file: {stem}.key\n"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_valid_pair_replaces_the_certificate() -> anyhow::Result<()> {
    // The second master joins through a port that has the operator's certificate.
    let files = tempfile::tempdir()?;
    issue(files.path(), "new", 90)?;
    let mut fixture = Fixture::start(2, 0, &issue(files.path(), "own", 3)?).await?;

    let fleet = &fixture.real.cluster.fleet;
    let prelude = format!(
        "set -e; cd {files}; DATA=$LAB/master-1/data
         master() {{ timeout 120 {program} $1 -c {config}; }}
         trusting() {{
             curl -qsSf --noproxy '*' --cacert $1 --connect-to ::{address}:{port} \
                 --oauth2-bearer $(cat $DATA/api.token) https://salt.example.org/metrics |
                 grep _tls_
         }}
         status() {{ saltern --server {url} --token-file $DATA/api.token \"$@\" cluster status; }}",
        files = files.path().display(),
        program = fleet.binaries().master.display(),
        config = fleet.masters[0].config().display(),
        address = fixture.address(0),
        port = fleet.ports().api,
        url = fixture.url(0, ""),
    );
    let shell = &fixture.shell;
    let check =
        |line: &str, parts: &[&str]| shell.check_output(&format!("{prelude}\n{line}"), 0, parts);

    // curl gets the operator's certificate, and `saltern` still gets the cluster's.
    let pinned = format!("status --ca-fingerprint {} || true", fixture.real.cluster.ca_fingerprint);
    check("cp own.crt old.crt; trusting old.crt", &["reload_failing 0"])?;
    check("status --ca-file $DATA/ca.pem || true", &["own.crt expires at"])?;

    for (change, reason) in [
        ("openssl x509 -in old.crt -key own.key -days -1 -out own.crt", "is valid only from"),
        ("(cat old.crt; head -n 3 new.crt) > own.crt", "incomplete or malformed"),
        ("cp new.crt own.crt", "does not match the private key"),
    ] {
        check(change, &[])?;
        Wait::here().until_ok(async || check(&pinned, &[reason])).await?;
        check("trusting old.crt", &["reload_failing 1"])?;
        ensure!(fixture.log(0).contains(reason), "the log lacks {reason:?}");
    }

    // The new key completes the pair.
    let expiry = "date +%s -d \"$(openssl x509 -in new.crt -noout -enddate | cut -d= -f2)\"";
    let expiry = format!("expiry_timestamp_seconds {}", check(expiry, &[])?);
    check("cp new.key own.key", &[])?;
    Wait::here()
        .until_ok(async || check("trusting new.crt", &["reload_failing 0", &expiry]))
        .await?;
    let status = check(&format!("({pinned}) 2>&1"), &["master-2"])?;
    ensure!(!status.contains("own.crt"), "{status}");

    // A master does not start with a bad pair.
    check("cp old.crt own.crt", &[])?;
    fixture.real.kill_master(0)?;
    for command in ["check-config", "run"] {
        let line = format!("{prelude}\nmaster {command}");
        fixture.shell.check_output(&line, 78, &["own.crt", "does not match the private key"])?;
    }
    Ok(())
}
