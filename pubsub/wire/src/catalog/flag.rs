//! The properties that a row of the catalog can give its function.

/// A property of an execution function.
///
/// Some flags imply others, and a row lists only the strongest:
///
/// ```text
///   Constant ─▶ Pure ─▶ StrictlyReadOnly ─┬─▶ ReadOnly ─▶ Idempotent
///                                         └─▶ AllowedInShadow
/// ```
///
/// These six are promises that allow something, so it is always safe to leave one out. The
/// functions of the state engine have none but `AllowedInShadow`, even those that only read, such
/// as `pillar.get`: they may render templates, and a template can call any function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    /// The function returns at once and does not look at the host. A template that is rendered
    /// before the first state, to find the files that it needs, may call it.
    Constant,

    /// The function changes nothing and needs no separate process to supervise it. Its job runs
    /// inside the main minion process. Unless the job is batched, it is not recorded on the
    /// minion's disk, so it may run again after a crash.
    Pure,

    /// The function only reads, whatever its arguments are. It starts no program that its arguments
    /// choose, contacts no host that they name, and downloads no package index. Templates may call
    /// it during `saltern migrate assess`, which checks an existing Salt tree.
    StrictlyReadOnly,

    /// The function is meant to change nothing, so the checks before a state run may call it.
    ///
    /// It may still have side effects. `git.*` follows URLs and a repository's own configuration,
    /// `pip.*` starts the program in `bin_env`, and `pkg.latest_version` may download an index.
    ReadOnly,

    /// A second call changes nothing more than the first. So if the main minion process does not
    /// respond to a request to run the function, the request may be sent again.
    Idempotent,

    /// A minion in shadow mode (which must not change its host) runs the function, unless the
    /// call has an argument that the row does not declare for limited callers.
    ///
    /// This does not imply [`Flag::ReadOnly`]. For example, `saltutil.kill_job` ends a job, and
    /// `saltutil.sync_all` runs the state tree's Python.
    AllowedInShadow,

    /// A minion in shadow mode (which must not change its host) runs the function if the call has
    /// `test=True` and no argument that the row does not declare for limited callers.
    AllowedInShadowWithTest,

    /// A limited caller may call the function although its row declares no parameter. Without this
    /// flag, such a function needs full control of the minion, because it may reveal secrets.
    ForLimitedCallers,

    /// The same as [`Flag::ForLimitedCallers`], but only on a native minion.
    ForLimitedCallersIfNative,

    /// A call from a template, a state or the mine has `python_shell=False`, unless it sets that
    /// argument.
    NoShellWhenIndirect,

    /// The function may read the state tree or the pillar, so its job names their revisions.
    NeedsRevisions,

    /// The minion evaluates the tree's `_grains` before it runs the function.
    SyncsGrains,

    /// The function returns the results of states, which the web UI groups by change.
    ReturnsStates,
}

impl Flag {
    /// Returns whether a function with this flag also has `other`. Every flag implies itself.
    pub(super) fn implies(self, other: Self) -> bool {
        self == other || self.directly_implied().iter().any(|implied| implied.implies(other))
    }

    /// Returns the flags that this flag implies directly, not through another flag.
    fn directly_implied(self) -> &'static [Self] {
        match self {
            Self::Constant => &[Self::Pure],
            Self::Pure => &[Self::StrictlyReadOnly],
            Self::StrictlyReadOnly => &[Self::ReadOnly, Self::AllowedInShadow],
            Self::ReadOnly => &[Self::Idempotent],
            Self::ForLimitedCallers => &[Self::ForLimitedCallersIfNative],
            Self::Idempotent
            | Self::AllowedInShadow
            | Self::AllowedInShadowWithTest
            | Self::ForLimitedCallersIfNative
            | Self::NoShellWhenIndirect
            | Self::NeedsRevisions
            | Self::SyncsGrains
            | Self::ReturnsStates => &[],
        }
    }
}
