//! Parses the output of `apt-cache policy`, which has the origins and the pin priority of every
//! version of a package.

use super::version::VersionScheme;
use std::collections::BTreeMap;

/// The lowest priority at which apt prefers a version to a newer installed one, according to
/// apt_preferences(5).
const DOWNGRADE_PRIORITY: i32 = 1000;

/// The versions that apt knows of one package.
#[derive(Default)]
pub(super) struct Policy {
    /// The installed version, if there is one.
    pub(super) installed: Option<String>,
    /// The version that apt would install, or `None` if it has none that the pins allow.
    pub(super) candidate: Option<String>,
    /// All versions, from the newest to the oldest.
    pub(super) offers: Vec<Offer>,
}

/// One version of a package.
pub(super) struct Offer {
    pub(super) version: String,
    priority: i32,
    /// Whether the vendor has released the version to only some hosts so far.
    pub(super) is_phased: bool,
    /// The indexes that list the version, as [`parse_indexes`] names them.
    pub(super) indexes: Vec<String>,
}

impl Policy {
    /// Parses the output of `apt-cache policy NAME…`, which has one such block for each package:
    ///
    /// ```text
    /// sed:
    ///   Installed: 4.9-1
    ///   Candidate: 4.9-2
    ///   Version table:
    ///      4.9-2 500 (phased 10%)
    ///         500 http://mirror stable/main amd64 Packages
    ///  *** 4.9-1 100
    ///         100 /var/lib/dpkg/status
    /// ```
    pub(super) fn parse_all(output: &str) -> BTreeMap<String, Self> {
        let mut policies: Vec<(String, Self)> = Vec::new();
        for line in output.lines() {
            if !line.starts_with(' ') {
                policies.push((line.trim_end_matches(':').into(), Self::default()));
            } else if let Some((_, policy)) = policies.last_mut() {
                policy.parse_line(line);
            }
        }
        policies.into_iter().collect()
    }

    /// Returns the candidate and then the other versions that an upgrade to it includes. There are
    /// none unless the candidate is newer than the installed version.
    pub(super) fn pending(&self) -> impl Iterator<Item = &Offer> {
        let offers = self.offers.iter().filter(|offer| self.is_upgrade(offer));
        offers.skip_while(|offer| Some(&offer.version) != self.candidate.as_ref())
    }

    /// Returns the versions that are newer than the installed one, except those that a negative pin
    /// rules out.
    pub(super) fn newer(&self) -> impl Iterator<Item = &Offer> {
        self.offers.iter().filter(|offer| offer.priority > 0 && self.is_upgrade(offer))
    }

    /// Returns whether apt would choose `version` if no newer one had been published. apt itself
    /// ignores all pins when it is asked for an exact version.
    pub(super) fn allows(&self, version: &str) -> bool {
        let mut offers = self.offers.iter().skip_while(|offer| offer.version != version);
        let Some(wanted) = offers.next() else { return false };

        let is_preferred = |older: &Offer| {
            let is_downgrade =
                self.installed.as_ref().is_some_and(|current| is_older(&older.version, current));
            older.priority > wanted.priority
                && (!is_downgrade || older.priority >= DOWNGRADE_PRIORITY)
        };
        self.candidate.as_deref() == Some(version)
            || (wanted.priority > 0 && !offers.any(is_preferred))
    }

    fn is_upgrade(&self, offer: &Offer) -> bool {
        self.installed.as_ref().is_some_and(|current| is_older(current, &offer.version))
    }

    fn parse_line(&mut self, line: &str) {
        let known = |version: &str| (version != "(none)").then(|| version.to_owned());
        let words = Vec::from_iter(line.trim_start_matches(" ***").split_whitespace());
        match words[..] {
            ["Installed:", version] => self.installed = known(version),
            ["Candidate:", version] => self.candidate = known(version),
            [version, second, ..] => {
                // The line of a version has its priority second, and that of an index has it first.
                if let Ok(priority) = second.parse() {
                    self.offers.push(Offer {
                        version: version.into(),
                        priority,
                        is_phased: words.contains(&"(phased"),
                        indexes: Vec::new(),
                    });
                } else if let Some(offer) = self.offers.last_mut() {
                    offer.indexes.push(words[1..].join(" "));
                }
            }
            _ => {}
        }
    }
}

/// Parses the output of `apt-cache policy` without a package. Returns, for each downloaded index,
/// whether it has security updates.
///
/// Debian and Ubuntu publish those in suites such as `bookworm-security`, or `jammy-apps-security`
/// for ESM. Before version 11, Debian marked them only with a label.
pub(super) fn parse_indexes(output: &str) -> BTreeMap<String, bool> {
    let marks_security = |field: &str| match field.split_once('=') {
        Some(("a" | "n", suite)) => suite.ends_with("-security"),
        Some(("l", label)) => label == "Debian-Security",
        _ => false,
    };

    let mut indexes = BTreeMap::new();
    let mut lines = output.lines().map(str::trim).peekable();
    while let Some(line) = lines.next() {
        let words = Vec::from_iter(line.split_whitespace());
        if let [_priority, index @ .., "Packages"] = &words[..] {
            let release = lines.next_if(|line| line.starts_with("release ")).unwrap_or_default();
            let is_security = release.trim_start_matches("release ").split(',').any(marks_security);
            indexes.insert(format!("{} Packages", index.join(" ")), is_security);
        }
    }
    indexes
}

fn is_older(version: &str, other: &str) -> bool {
    VersionScheme::Debian.compare(version, other, false).is_lt()
}
