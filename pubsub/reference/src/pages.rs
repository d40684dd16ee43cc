//! The text of the reference pages, one for each Salt module.
//!
//! The minion's program includes this file as a module of its own, so it must not refer to the rest
//! of this crate.

/// Embeds the pages of the listed modules from a subdirectory of `ops/docs/reference`.
macro_rules! pages {
    ($dir:literal: $($module:ident)*) => {
        &[$(include_str!(concat!(
            "../../../ops/docs/reference/", $dir, "/", stringify!($module), ".md"
        ))),*]
    };
}

/// The pages of the execution functions.
pub static EXECUTION: &[&str] = pages! { "functions":
    agent aliases alternatives archive beacons cmd config cp cron data defaults disk dnsutil environ
    event file git grains group hashutil hosts http ini jinja key log lxc
    machine match mine mount network pillar pip pkg
    ps publish random saltutil schedule service shadow slsutil ssh state statistics status sys
    sysctl system temp test timezone user virt
};

/// The pages of the state functions.
pub static STATES: &[&str] = pages! { "states":
    alias alternatives archive beacon cmd cron debconf docker_container docker_image docker_network
    environ event file gem git grains group host ini iptables kmod locale lxc module mount
    mysql_database mysql_grants mysql_user pip pkg pkgrepo postgres_database postgres_extension
    postgres_privileges postgres_schema postgres_tablespace postgres_user schedule service ssh_auth
    ssh_known_hosts supervisord sysctl system test timezone user virt virtualenv webutil
};
