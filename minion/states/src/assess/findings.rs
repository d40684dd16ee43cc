//! Collects the findings about one host, or about one other part of an installation.

use saltern_sls::{BASE, SourceLocation};
use saltern_wire::migration::{Finding, FindingKind, Verdict};
use std::collections::BTreeSet;

/// The prefix of state tree paths in findings.
pub(super) const STATE_TREE: &str = "";

/// The prefix of pillar tree paths in findings.
pub(super) const PILLAR_TREE: &str = "pillar:";

/// The prefix of findings about a minion's grains. The grain's name takes the place of the path.
pub(super) const GRAINS_FILE: &str = "grains:";

/// The distinct findings that have been collected so far.
pub(super) struct Findings {
    all: BTreeSet<Finding>,
    /// The environment that is being assessed, which applies to locations that name none. `None`
    /// if the assessment has only one environment, so that paths need no prefix.
    environment: Option<String>,
}

impl Findings {
    /// Creates an empty collection. With `names_environments`, the path of a file outside `base`
    /// has its environment as a prefix.
    pub(super) fn new(names_environments: bool) -> Self {
        Self { all: BTreeSet::new(), environment: names_environments.then(|| BASE.to_owned()) }
    }

    /// Sets the environment for the findings that are added from now on. A location that names its
    /// own environment keeps it.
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

    /// Records `findings` as they are, without adding a tree or an environment to their paths.
    pub(super) fn extend(&mut self, findings: impl IntoIterator<Item = Finding>) {
        self.all.extend(findings);
    }

    /// Records each of `refusals` whose file and line have an `Unknown` finding, and drops the
    /// rest.
    ///
    /// `refusals` come from rendering the host without the bridge. They still apply where rendering
    /// with the bridge gave no answer.
    pub(super) fn settle(&mut self, mut refusals: Vec<Finding>) {
        let open = self.of_kind(FindingKind::Unknown);
        refusals.retain(|one| {
            open.iter().any(|other| other.file == one.file && other.line == one.line)
        });
        self.extend(refusals);
    }

    /// Returns the findings of one `kind`.
    pub(super) fn of_kind(&self, kind: FindingKind) -> Vec<Finding> {
        self.all.iter().filter(|finding| finding.kind == kind).cloned().collect()
    }

    /// Returns whether the message of any finding contains `text`.
    pub(super) fn mention(&self, text: &str) -> bool {
        self.all.iter().any(|finding| finding.message.contains(text))
    }

    /// Returns whether there is a finding at `location`. `tree` is the path prefix that identifies
    /// the state tree or the pillar tree.
    pub(super) fn has(&self, tree: &str, location: &SourceLocation) -> bool {
        let file = self.path(tree, location);
        self.all.iter().any(|finding| finding.line == location.line && finding.file == file)
    }

    /// Returns the findings, most severe first. If a line has a finding with the verdict `No`, its
    /// `Unknown` and `Warning` findings are left out.
    pub(super) fn into_list(self) -> Vec<Finding> {
        let decided = self.all.iter().filter(|finding| finding.kind.verdict() == Verdict::No);
        let decided: BTreeSet<_> = decided.map(|finding| (&finding.file, finding.line)).collect();
        let is_superseded = |finding: &Finding| {
            matches!(finding.kind, FindingKind::Unknown | FindingKind::Warning)
                && decided.contains(&(&finding.file, finding.line))
        };
        self.all.iter().filter(|finding| !is_superseded(finding)).cloned().collect()
    }
}
