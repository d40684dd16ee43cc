//! Saves iptables, and decides how to restore it. A host can have rules in the legacy backend and
//! in the nftables backend at once, whichever of them the command `iptables` uses.

use super::nftables;
use super::step::{Listing, Step, is_unloaded_module, list};
use saltern_modules::Host;
use std::collections::{BTreeMap, BTreeSet};

/// One backend of iptables for one version of IP.
pub(super) struct Variant {
    pub(super) name: &'static str,
    backend: Backend,
    own_programs: Programs,
    /// The programs of a host that has only one backend.
    plain_programs: Programs,
}

enum Backend {
    /// The legacy backend, with the file below `/proc` that names its tables.
    Legacy(&'static str),
    /// The nftables backend, with the family of its tables.
    Nftables(&'static str),
}

#[derive(Clone, Copy)]
pub(super) struct Programs {
    save: &'static str,
    pub(super) restore: &'static str,
}

macro_rules! variant {
    ($program:literal, $suffix:literal, $backend:expr) => {
        Variant {
            name: concat!($program, $suffix),
            backend: $backend,
            own_programs: Programs {
                save: concat!($program, $suffix, "-save"),
                restore: concat!($program, $suffix, "-restore --wait"),
            },
            plain_programs: Programs {
                save: concat!($program, "-save"),
                restore: concat!($program, "-restore --wait"),
            },
        }
    };
}

pub(super) const VARIANTS: [Variant; 4] = [
    variant!("iptables", "-legacy", Backend::Legacy("net/ip_tables_names")),
    variant!("ip6tables", "-legacy", Backend::Legacy("net/ip6_tables_names")),
    variant!("iptables", "-nft", Backend::Nftables("ip")),
    variant!("ip6tables", "-nft", Backend::Nftables("ip6")),
];

impl Variant {
    pub(super) fn programs(&self, host: &Host) -> Programs {
        if host.has_tool(self.own_programs.save) { self.own_programs } else { self.plain_programs }
    }

    /// Lists the tables that exist.
    pub(super) fn read(&self, host: &Host) -> Listing {
        let save = self.programs(host).save;
        let is_in_use = match self.backend {
            Backend::Legacy(file) => {
                std::fs::read(host.path("/proc").join(file)).is_ok_and(|names| !names.is_empty())
            }
            Backend::Nftables(_) => host.has_tool(save) && !is_unloaded_module(host, "nf_tables"),
        };
        if !is_in_use {
            return Ok(String::new());
        }

        // The plain program may belong to the other backend.
        if save == self.plain_programs.save
            && let Ok(version) = host.query(&host.tool(save).arg("--version"))
            && version.stdout.contains("nf_tables") != matches!(self.backend, Backend::Nftables(_))
        {
            return Ok(String::new());
        }
        list(host, save)
    }

    /// Returns the names under which `nft` shows the tables of `listing`.
    pub(super) fn nftables_names(&self, listing: &str) -> Vec<String> {
        tables(listing).into_keys().filter_map(|table| self.nftables_name(table)).collect()
    }

    fn nftables_name(&self, table: &str) -> Option<String> {
        match self.backend {
            Backend::Legacy(_) => None,
            Backend::Nftables(family) => Some(format!("{family} {table}")),
        }
    }

    /// Restores each table that differs with `program`, and empties the new ones. `rulesets` are
    /// the saved and the current listing of `nft`.
    pub(super) fn restore(
        &self,
        program: &'static str,
        saved: &str,
        current: &str,
        rulesets: [&str; 2],
    ) -> Vec<Step> {
        let saved = tables(saved);
        let current = tables(current);
        let [saved_nft, current_nft] = rulesets.map(nftables::tables);

        let mut steps = Vec::new();
        for name in saved.keys().chain(current.keys()).collect::<BTreeSet<_>>() {
            // iptables also lists a table that `nft` has written, but omits chains and matches.
            let nft_name = self.nftables_name(name).unwrap_or_default();
            let nft_table = saved_nft.get(&*nft_name);
            if let Some(table) = nft_table
                && !(saved.contains_key(name) && nftables::resembles_iptables(table))
            {
                continue;
            }

            let found = current.get(name).map_or(&[][..], Vec::as_slice);
            let wanted = saved.get(name).cloned().unwrap_or_else(|| emptied(found));
            let differs_for_nft = nft_table
                .is_some_and(|table| !nftables::is_unchanged(table, current_nft.get(&*nft_name)));
            if wanted != found || differs_for_nft {
                let script = format!("*{name}\n{}\nCOMMIT\n", wanted.join("\n"));
                let step = Step::new("restored", format!("the table {name} of {}", self.name));
                steps.push(step.feed(program, script));
            }
        }
        steps
    }
}

/// Returns the chains and rules of each table in the output of `iptables-save`, without counters.
fn tables(listing: &str) -> BTreeMap<&str, Vec<String>> {
    let without_counters = |line: &str| match line.rsplit_once(" [") {
        Some((chain, _)) if line.starts_with(':') => format!("{chain} [0:0]"),
        _ => line.to_owned(),
    };

    let mut tables = BTreeMap::new();
    let mut lines = listing.lines();
    while let Some(line) = lines.next() {
        if let Some(name) = line.strip_prefix('*') {
            let body = lines.by_ref().take_while(|line| *line != "COMMIT");
            tables.insert(name, body.map(without_counters).collect());
        }
    }
    tables
}

/// Returns the built-in chains of `table`, with a policy that accepts everything.
fn emptied(table: &[String]) -> Vec<String> {
    let built_in = table.iter().filter(|line| line.starts_with(':') && !line.contains(" - "));
    built_in.map(|line| line.replace(" DROP ", " ACCEPT ")).collect()
}
