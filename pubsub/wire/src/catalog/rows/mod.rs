//! The rows of the catalog, with one file for each module.
//!
//! Read both the built-in function and Salt's before you declare what a parameter accepts from a
//! limited caller. Leave it undeclared if it can choose a program, supply code or a template, or
//! reach files or secrets that are not the function's subject. `cmd.*` is the one module whose
//! subject is to run commands.
//!
//! A row lists all named parameters of Salt's function first, in Salt's order. Those that the
//! built-in function does not obey are marked (see [`parameters!`](crate::parameters)).
//!
//! A function that administers a host (packages, services, accounts, cron, the kernel, processes)
//! must not take `**kwargs`. Its code also serves states, and would accept options there that a
//! grant was not meant to allow, such as the environment of the package manager.

mod account;
mod agent;
mod aliases;
mod alternatives;
mod apache;
mod archive;
mod beacons;
mod chroot;
mod cmd;
mod cp;
mod cron;
mod data;
mod disk;
mod dnsutil;
mod dockercompose;
mod engine;
mod environ;
mod file;
mod firewalld;
mod git;
mod gpg;
mod grains;
mod hosts;
mod http;
mod ini;
mod lvm;
mod lxc;
mod machine;
mod mine;
mod mount;
mod network;
mod nftables;
mod npm;
mod pip;
mod pkg;
mod postgres;
mod ps;
mod publish;
mod renderer;
mod saltutil;
mod schedule;
mod service;
mod shadow;
mod ssh;
mod statistics;
mod status;
mod sys;
mod sysctl;
mod system;
mod temp;
mod test;
mod timezone;
mod vault;
mod virt;

use super::Entry;

/// The rows of all modules.
pub(super) const BY_MODULE: &[&[Entry]] = &[
    account::ROWS,
    agent::ROWS,
    aliases::ROWS,
    alternatives::ROWS,
    apache::ROWS,
    archive::ROWS,
    beacons::ROWS,
    chroot::ROWS,
    cmd::ROWS,
    cp::ROWS,
    cron::ROWS,
    data::ROWS,
    disk::ROWS,
    dnsutil::ROWS,
    dockercompose::ROWS,
    engine::ROWS,
    environ::ROWS,
    file::ROWS,
    firewalld::ROWS,
    git::ROWS,
    gpg::ROWS,
    grains::ROWS,
    hosts::ROWS,
    http::ROWS,
    ini::ROWS,
    lvm::ROWS,
    lxc::ROWS,
    machine::ROWS,
    mine::ROWS,
    mount::ROWS,
    network::ROWS,
    nftables::ROWS,
    npm::ROWS,
    pip::ROWS,
    pkg::ROWS,
    postgres::ROWS,
    ps::ROWS,
    publish::ROWS,
    renderer::ROWS,
    saltutil::ROWS,
    schedule::ROWS,
    service::ROWS,
    shadow::ROWS,
    ssh::ROWS,
    statistics::ROWS,
    status::ROWS,
    sys::ROWS,
    sysctl::ROWS,
    system::ROWS,
    temp::ROWS,
    test::ROWS,
    timezone::ROWS,
    vault::ROWS,
    virt::ROWS,
];
