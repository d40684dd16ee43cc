//! Collects the findings of an assessment and derives its verdict.

use saltern_sls::{BASE, Error, ErrorKind, SourceLocation};
use saltern_wire::migration::{Assessment, Finding, FindingKind};
use std::collections::{BTreeMap, BTreeSet};

/// The prefix of state tree paths in findings.
pub(super) const STATE_TREE: &str = "";

/// The prefix of pillar tree paths in findings.
pub(super) const PILLAR_TREE: &str = "pillar:";

/// The prefix of findings about a minion's grains. The minion's ID takes the place of the path.
pub(super) const GRAINS_FILE: &str = "grains:";

/// The results that an assessment has collected so far.
#[derive(Default)]
pub(super) struct Findings {
    all: BTreeSet<Finding>,
    /// The environment that is being assessed, which applies to locations that name none. `None`
    /// if the assessment has only one environment, so that paths need no prefix.
    environment: Option<String>,
    /// The built-in state functions in use, each with the file and line of every use.
    pub built_in_states: BTreeMap<String, BTreeSet<(String, usize)>>,
    /// The state functions in use that are not built in, each with the location of its first use.
    pub bridged_states: BTreeMap<String, SourceLocation>,
    /// The environments and paths of SLS files that only stock Salt can render, and whose states
    /// have not been validated yet.
    pub unvalidated_files: BTreeSet<(String, String)>,
}

impl Findings {
    /// Creates a collection that begins with the `known` findings. With `names_environments`, the
    /// path of a file outside `base` has its environment as a prefix.
    pub(super) fn new(known: &[Finding], names_environments: bool) -> Self {
        Self {
            all: known.iter().cloned().collect(),
            environment: names_environments.then(|| BASE.to_owned()),
            ..Self::default()
        }
    }

    /// Attributes the locations that follow to `environment`, unless they name their own.
    pub(super) fn enter(&mut self, environment: &str) {
        if let Some(current) = &mut self.environment {
            environment.clone_into(current);
        }
    }

    /// Returns the path under which `location` is reported. `tree` is the path prefix that
    /// identifies the state tree or the pillar tree.
    pub(super) fn path(&self, tree: &str, location: &SourceLocation) -> String {
        let current = self.environment.as_ref();
        match current.map(|current| location.environment.as_deref().unwrap_or(current)) {
            Some(environment) if environment != BASE => {
                format!("{tree}{environment}:{}", location.file)
            }
            Some(_) | None => format!("{tree}{}", location.file),
        }
    }

    /// Records a finding at `location`. `tree` is the path prefix that identifies the state tree or
    /// the pillar tree.
    pub(super) fn add(
        &mut self,
        kind: FindingKind,
        tree: &str,
        location: &SourceLocation,
        message: impl Into<String>,
    ) {
        let file = self.path(tree, location);
        let message = message.into();
        self.all.insert(Finding { kind, file, line: location.line, message });
    }

    /// Records an error of the state engine as a finding. `tree` is the path prefix that identifies
    /// the state tree or the pillar tree.
    ///
    /// The finding has the given `kind`, with two exceptions: it is `Bridge` if running stock Salt
    /// would avoid the error, and `Unknown` if only a real run can show whether the error occurs.
    pub(crate) fn add_error(&mut self, kind: FindingKind, tree: &str, error: &Error) {
        let kind = match error.kind {
            ErrorKind::NeedsBridge(_) => FindingKind::Bridge,
            ErrorKind::Offline | ErrorKind::MissingSecret => FindingKind::Unknown,
            ErrorKind::Undefined
            | ErrorKind::MissingSls
            | ErrorKind::MissingPillarKey
            | ErrorKind::InvalidTarget
            | ErrorKind::Other => kind,
        };
        self.add(kind, tree, &error.location, error.summary());
    }

    /// Removes the finding that a feature at `location` needs stock Salt. `text` is that finding's
    /// message, such as "the filter 'x'", and `tree` is the path prefix of the state tree or pillar
    /// tree.
    ///
    /// Returns whether there was such a finding, which means that a rendering reached this
    /// location.
    pub(super) fn remove_bridge_finding(
        &mut self,
        tree: &str,
        location: &SourceLocation,
        text: &str,
    ) -> bool {
        let file = self.path(tree, location);
        self.all.remove(&Finding {
            kind: FindingKind::Bridge,
            file,
            line: location.line,
            message: text.into(),
        })
    }

    /// Returns whether the message of a finding at `location` already contains `text`. `tree` is
    /// the path prefix that identifies the state tree or the pillar tree.
    pub(crate) fn mentions(&self, tree: &str, location: &SourceLocation, text: &str) -> bool {
        self.at(tree, location).any(|finding| finding.message.contains(text))
    }

    /// Returns whether the message of any finding contains `text`.
    pub(super) fn mention_anywhere(&self, text: &str) -> bool {
        self.all.iter().any(|finding| finding.message.contains(text))
    }

    /// Returns whether there is a finding of this `kind` at `location`. `tree` is the path prefix
    /// that identifies the state tree or the pillar tree.
    pub(crate) fn has(&self, kind: FindingKind, tree: &str, location: &SourceLocation) -> bool {
        self.at(tree, location).any(|finding| finding.kind == kind)
    }

    fn at(&self, tree: &str, location: &SourceLocation) -> impl Iterator<Item = &Finding> {
        let file = self.path(tree, location);
        let line = location.line;
        self.all.iter().filter(move |finding| finding.line == line && finding.file == file)
    }

    /// Converts the findings into an [`Assessment`] with a verdict on whether the tree is ready for
    /// a switch to Saltern.
    pub(super) fn into_assessment(mut self) -> Assessment {
        for (environment, file) in std::mem::take(&mut self.unvalidated_files) {
            self.enter(&environment);
            let message = "only stock Salt can render this file, so its states were not checked; \
                           pass --against-salt to check them";
            self.add(FindingKind::Unknown, STATE_TREE, &SourceLocation::new(file, 1), message);
        }

        // An SLS that fails in a highstate is also rendered on its own, which reports the same
        // error as unknown. Drop those duplicates.
        let refused: Vec<_> = self
            .all
            .iter()
            .filter(|finding| finding.kind == FindingKind::Refused)
            .cloned()
            .collect();
        for finding in refused {
            self.all.remove(&Finding { kind: FindingKind::Unknown, ..finding });
        }

        // The most serious kind of finding determines the verdict. `Bridge` marks a place that
        // needs stock Salt, and `Unreached` such a place in a branch that no minion reached.
        let count = |kind| self.all.iter().filter(|finding| finding.kind == kind).count();
        let places = |count| if count == 1 { "1 place".into() } else { format!("{count} places") };
        let blocking = count(FindingKind::Refused) + count(FindingKind::Mismatch);
        let unknown = count(FindingKind::Unknown);
        let mut verdict: String =
            match (blocking, unknown, count(FindingKind::Bridge), count(FindingKind::Unreached)) {
                (1.., ..) => {
                    format!("Do not switch yet: {} would not work as in Salt.", places(blocking))
                }
                (0, 1.., ..) => format!(
                    "Run shadow mode before you switch: {} could not be checked on this machine.",
                    places(unknown)
                ),
                (0, 0, bridged @ 1.., _) => {
                    format!(
                        "You can switch if you set salt_bridge: true, which is needed in {}.",
                        places(bridged)
                    )
                }
                (0, 0, 0, 1..) => "You can switch: everything that these minions use is built in. \
                                   Other minions may need salt_bridge: true."
                    .into(),
                (0, 0, 0, 0) => "You can switch: everything is built in.".into(),
            };

        let differing = count(FindingKind::Differs);
        if blocking + unknown == 0 && differing > 0 {
            verdict += &format!(" First check {} that will behave differently.", places(differing));
        }

        let format_places = |places: BTreeSet<(String, usize)>| {
            places.iter().map(|(file, line)| format!("{file}:{line}")).collect()
        };
        Assessment {
            native: self
                .built_in_states
                .into_iter()
                .map(|(function, places)| (function, format_places(places)))
                .collect(),
            findings: self.all.into_iter().collect(),
            ready: blocking + unknown == 0,
            verdict,
            ..Assessment::default()
        }
    }
}
