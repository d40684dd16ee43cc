//! Patch runs on throwaway machines, with real systemd, apt and reboots (ADR 150).
//!
//! Each test builds a signed repository with `scripts/publish`. Its hosts begin with version 1 of
//! the package `shop`, which has a service, and have no top file unless the test pushes one.

mod budget;
mod fleet;
mod inventory;
mod masters;
mod reboots;
mod versions;

/// The Debian packages that the machines can install, separated by spaces.
const PACKAGES: &str = "nftables git";
