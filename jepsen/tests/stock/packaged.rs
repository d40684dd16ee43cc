//! Runs the programs of a release with the loader and the libraries of glibc 2.28, as RHEL 8 has
//! them. Only the stage `release` runs this test.

use crate::fleet::StockFleet;
use crate::shell::check_command_output;
use anyhow::{Context, ensure};
use saltern_fleet::binaries::Binaries;
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::stock::Release;
use serde_json::json;
use std::process::Command;

/// The script that unpacks version `$2` of the packages for x86-64 into `$1`. It writes the old
/// loader into the programs, because a master starts its workers through `/proc/self/exe`.
const UNPACK: &str = r#"
release=$(../ops/deploy/test-release)
for package in "$release"/apt/pool/*_"$2"_amd64.deb; do
    dpkg-deb --extract "$package" "$1"
done

toolchain=${XDG_CACHE_HOME:-$HOME/.cache}/saltern/release-toolchain
glibc=$toolchain/x86_64-conda-linux-gnu/sysroot/lib64
cp "$toolchain/lib/libgcc_s.so.1" "$1"
for program in "$1"/usr/bin/saltern{,-master,-swarm}; do
    patchelf --set-interpreter "$glibc/ld-2.28.so" --force-rpath --set-rpath "$glibc:$1" "$program"
    "$program" --version
done
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_masters_serve_both_kinds_of_minions_with_the_oldest_glibc() -> anyhow::Result<()>
{
    let dir = tempfile::tempdir()?;
    let unpacked = Command::new("bash")
        .args(["-euc", UNPACK, "unpack"])
        .arg(dir.path())
        .arg(env!("CARGO_PKG_VERSION"))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()?;
    check_command_output(UNPACK, &unpacked, 0, &[])?;

    let bin = dir.path().join("usr/bin");
    let programs = Some(Binaries {
        cli: bin.join("saltern"),
        master: bin.join("saltern-master"),
        minion: bin.join("saltern-minion"),
        swarm: bin.join("saltern-swarm"),
    });
    let options = RealClusterOptions { masters: 3, minions: 1, programs, ..Default::default() };
    let mut fleet = StockFleet::start_with(options).await?;

    // A stock minion signs in with RSA and SHA-1, for which the master uses its built-in OpenSSL.
    let _stock = fleet.add_minion("stock", Release::V3008, json!({})).await?;
    let native = fleet.real.cluster.fleet.minions[0].id.clone();
    for minion in ["stock", &native] {
        ensure!(fleet.call(minion, "cmd.run 'echo hello'")? == "hello");
    }

    // Nothing may have come from the libraries of this machine.
    let master = fleet.real.cluster.fleet.masters[0].process.as_ref().context("no master")?;
    let maps = std::fs::read_to_string(format!("/proc/{}/maps", master.id()))?;
    ensure!(maps.contains("/libc-2.28.so") && !maps.contains("/lib/x86_64-linux-gnu/"), "{maps}");
    Ok(())
}
