//! Tests that the global options of `saltern` also apply on the Unix socket, including when it is
//! called as `salt`, `salt-key` and so on.

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;

/// Checks that a token replaces the admin permissions that a local user has on the master's Unix
/// socket. The cluster has one master and one minion.
///
/// `check_output` takes a command, its expected exit code and texts that it must print. Code 64 is
/// a usage error. `$LAB` is the test's directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_limits_root_on_the_socket_however_it_is_given() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run("saltern token create eve --role viewer > $LAB/token")?;

    // Without a token, the user of the socket is an admin.
    shell.check_output("saltern token whoami", 0, &["admin"])?;
    shell.run("saltern audit | grep -E '^[0-9]+ +[0-9-]+T..:..:..Z '")?;
    shell.check_output("saltern --token-file $LAB/token token whoami", 0, &["eve", "viewer"])?;

    // With the viewer token in either variable, reading works and everything else exits with 77
    // (permission denied).
    for export_token in
        ["export SALTERN_TOKEN_FILE=$LAB/token", "export SALTERN_TOKEN=$(cat $LAB/token)"]
    {
        shell.check_output(&format!("{export_token}; salt-key -L"), 0, &["minion-1"])?;
        for line in [
            "saltern run '*' test.ping",
            "saltern backup save $LAB/archive",
            "salt '*' test.ping",
            "salt-key -y -d minion-1",
            "salt-cp '*' $LAB/token $LAB/copy",
        ] {
            shell.check_output(
                &format!("{export_token}; {line} 2>&1"),
                77,
                &["eve has the role viewer"],
            )?;
        }
    }

    // An invalid token is an error. The command never falls back to the permissions of the socket's
    // user.
    shell.check_output(
        "SALTERN_TOKEN=wrong salt-run jobs.list_jobs 2>&1",
        77,
        &["invalid API token"],
    )?;
    shell.check_output("saltern --token-file $LAB/absent key list 2>&1", 64, &["token file"])?;
    shell.check_output(
        "SALTERN_TOKEN=$'\\xff' saltern key list 2>&1",
        64,
        &["invalid API token in SALTERN_TOKEN"],
    )?;
    Ok(())
}

/// Checks that the CLI verifies a given CA even on the Unix socket. It uses two clusters of one
/// master each.
///
/// `check_output` takes a command, its expected exit code and texts that it must print. Code 77
/// means permission denied, and 64 is a usage error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_is_rejected_if_the_master_has_a_different_ca() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 0).await?;
    let other = RealCluster::start(1, 0).await?;
    let shell = Shell::of(&test_cluster)?;

    let ca_options = |test_cluster: &RealCluster| {
        let file = test_cluster.cluster.fleet.masters[0].data().join("ca.pem");
        [
            format!("--ca-fingerprint {}", test_cluster.cluster.ca_fingerprint),
            format!("--ca-file {}", file.display()),
        ]
    };

    // The cluster's own CA is accepted, as a fingerprint and as a file.
    for option in ca_options(&test_cluster) {
        shell.run(&format!("saltern {option} config set job_ttl_ms 1111"))?;
    }

    // The CA of another cluster is rejected, and the setting stays unchanged.
    for option in ca_options(&other) {
        let line = format!("saltern {option} config set job_ttl_ms 2222 2>&1");
        shell.check_output(&line, 77, &["this master belongs to another cluster"])?;
    }

    // A value that is out of range does not change it either.
    shell.check_output("saltern config set job_ttl_ms 0 2>&1; true", 0, &["from 1000 to"])?;
    shell.check_output("saltern config get job_ttl_ms", 0, &["1111"])?;
    shell.check_output(
        "saltern --ca-file /dev/null key list 2>&1",
        64,
        &["the file contains no certificate with an ed25519 key"],
    )?;
    Ok(())
}
