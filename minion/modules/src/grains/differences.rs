//! The grains of stock Salt that this minion lacks or computes differently. Every other grain has
//! the same value as in Salt.

/// One of Salt's grains that this minion does not reproduce.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DifferingGrain {
    /// The grain's name.
    pub name: &'static str,
    /// Whether the minion lacks the grain. Otherwise it may have another value than in Salt.
    pub is_absent: bool,
    /// The reason for the difference, as a clause in lower case.
    pub reason: &'static str,
}

/// The grains that differ from Salt's on the same host. `ops/docs/reference/functions/grains.md`
/// lists them too.
pub const DIFFERING_GRAINS: &[DifferingGrain] = &[
    absent("ca_truststore"),
    differing("fqdn_ip6", "DNS is not queried for a host that is listed in /etc/hosts"),
    differing("package", "it is always None, because no Salt package is installed"),
    differing("pid", "it is not reported to the masters, so targets and pillar cannot use it"),
    differing("pythonexecutable", OTHER_PYTHON),
    differing("pythonpath", OTHER_PYTHON),
    differing("pythonversion", OTHER_PYTHON),
    differing("saltpath", OTHER_PYTHON),
    absent("zmqversion"),
];

const OTHER_PYTHON: &str = "it describes the system's Python unless Salt's package is installed";

const fn absent(name: &'static str) -> DifferingGrain {
    DifferingGrain { name, is_absent: true, reason: "it describes Salt's own Python installation" }
}

const fn differing(name: &'static str, reason: &'static str) -> DifferingGrain {
    DifferingGrain { name, is_absent: false, reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documentation_lists_every_differing_grain() {
        // Embedding the page would rebuild these tests after each edit of it.
        let path =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../ops/docs/reference/functions/grains.md");
        let page = std::fs::read_to_string(path).expect("the page exists");

        for grain in DIFFERING_GRAINS {
            assert!(page.contains(&format!("\n| `{}` |", grain.name)), "{}", grain.name);
        }
    }
}
