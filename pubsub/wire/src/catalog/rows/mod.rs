//! The rows of the catalog, with one file for each module.
//!
//! A function that administers a host (packages, services, accounts, cron, the kernel, processes)
//! must not take `**kwargs`. Its code also serves states, and would accept options there that a
//! grant was not meant to allow, such as the environment of the package manager.

mod account;
mod alternatives;
mod archive;
mod cmd;
mod cp;
mod cron;
mod disk;
mod engine;
mod file;
mod git;
mod grains;
mod http;
mod mine;
mod network;
mod pip;
mod pkg;
mod ps;
mod renderer;
mod saltutil;
mod service;
mod status;
mod sys;
mod sysctl;
mod system;
mod test;
mod timezone;

use super::Entry;

/// The rows of all modules.
pub(super) const BY_MODULE: &[&[Entry]] = &[
    account::ROWS,
    alternatives::ROWS,
    archive::ROWS,
    cmd::ROWS,
    cp::ROWS,
    cron::ROWS,
    disk::ROWS,
    engine::ROWS,
    file::ROWS,
    git::ROWS,
    grains::ROWS,
    http::ROWS,
    mine::ROWS,
    network::ROWS,
    pip::ROWS,
    pkg::ROWS,
    ps::ROWS,
    renderer::ROWS,
    saltutil::ROWS,
    service::ROWS,
    status::ROWS,
    sys::ROWS,
    sysctl::ROWS,
    system::ROWS,
    test::ROWS,
    timezone::ROWS,
];
