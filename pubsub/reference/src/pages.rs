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
    agent aliases alternatives apache archive beacons chroot cmd config cp cron data defaults disk
    dnsutil dockercompose environ event file firewalld git gpg grains group hashutil hosts http ini
    jinja key log lvm lxc machine match mine mount network nftables npm pillar pip pkg postgres ps
    publish random saltutil schedule sdb service shadow slsutil ssh state statistics status sys
    sysctl system temp test timezone user vault virt
};

/// The pages of the state functions.
pub static STATES: &[&str] = pages! { "states":
    acme alias alternatives apache_conf apache_module apache_site archive beacon blockdev cmd cron
    debconf docker_container docker_image docker_network docker_volume environ event file firewalld
    gem git grains group host ini iptables keyboard kmod locale lvm lxc module mount mysql_database
    mysql_grants mysql_user nftables npm pip pkg pkgrepo postgres_cluster postgres_database
    postgres_extension postgres_privileges postgres_schema postgres_tablespace postgres_user
    schedule service ssh_auth ssh_known_hosts supervisord sysctl system test timezone user virt
    virtualenv webutil xml
};
