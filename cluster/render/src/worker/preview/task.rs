//! The messages between a master and a worker that compares the states of a minion.

use crate::placeholder::Frozen;
use saltern_api_types::preview::PreviewChange;
use saltern_wire::files::ObjectId;
use saltern_wire::function::Invocation;
use saltern_wire::{Map, MinionId, Value};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The size that a change or a detail counts for in addition to its texts, in bytes.
const OVERHEAD_BYTES: usize = 200;

/// One of the two versions that a preview compares.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Side {
    Current,
    Branch,
}

/// One value for each [`Side`].
#[derive(Serialize, Deserialize)]
pub(crate) struct Sides<T> {
    pub current: T,
    pub branch: T,
}

/// The description of the two state trees. It is the same in all tasks that one worker gets.
#[derive(Serialize, Deserialize)]
pub(crate) struct Trees {
    /// The only environment that can differ.
    pub environment: String,
    /// The names of all environments.
    pub names: Sides<Vec<String>>,
}

/// A task that compares the states of one minion.
#[derive(Serialize, Deserialize)]
pub(crate) struct PreviewTask {
    pub trees: Trees,
    pub minion: MinionId,
    pub data: MinionData,
    pub options: Map,
    /// The options whose values are not known, or which the caller may not read.
    pub withheld_options: BTreeSet<String>,
    /// Whether the minion may have the functions and renderers of stock Salt.
    pub has_bridge: bool,
    /// The digests of the modules that have given the minion's recorded answers, by environment.
    /// `None` if Python has given no answers for the current pillar.
    pub python_code: Option<BTreeMap<String, String>>,
    /// Whether the minion has reported its options. If not, `options` holds the defaults.
    pub has_record: bool,
    /// A reason why the branch may affect the minion in a way that no rendering shows.
    pub doubt: Option<String>,
    /// Whether the caller may read all pillar values, mine values and recorded answers.
    pub is_admin: bool,
    /// Whether the caller may read the mine values of all minions.
    pub reads_whole_mine: bool,
    pub frozen: Frozen,
}

/// The grains, pillars and secrets of one minion. All pillars are packed.
#[derive(Serialize, Deserialize)]
pub(crate) struct MinionData {
    pub grains: Map,
    /// The real secrets, which only the confidential rendering gets.
    pub secrets: BTreeMap<String, String>,
    /// The real pillar, which only the confidential rendering gets. `None` if `current_pillar` is
    /// real.
    pub real_pillar: Option<Value>,
    /// The secret texts in the real pillar. They stay in the master.
    #[serde(skip)]
    pub hidden: Vec<String>,
    /// The current pillar from the sandbox, or the reason why it does not render there.
    pub current_pillar: Result<Value, String>,
    /// The branch's pillar from the sandbox. `None` if the pillar reads nothing that differs.
    pub branch_pillar: Option<Value>,
    /// Whether placeholders may have hidden a difference between the pillars.
    pub may_hide_change: bool,
    /// The warnings that only the branch's pillar has, as the caller may read them.
    pub warnings: Vec<String>,
    /// The SLS names from `master_tops`, by environment.
    pub tops: BTreeMap<String, Vec<String>>,
}

/// A request of a worker that compares states.
#[derive(Serialize, Deserialize)]
pub(crate) enum PreviewRequest {
    /// Asks for all entries of an environment, as JSON.
    Index { side: Side, environment: String },
    /// Asks for the content of a file.
    Content { side: Side, id: ObjectId, path: String },
    /// Asks whether the minion's Python has an execution function.
    Has { function: String, is_confidential: bool },
    /// Asks for the value that the minion would get from an execution function.
    Call { call: Invocation, is_confidential: bool },
}

/// The effect of a branch on one minion.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    Unchanged,
    Changed {
        changes: Vec<FoundChange>,
        /// Whether changes or parts of them are left out because of their size.
        is_cut: bool,
        /// The reason why the real changes may be different ones.
        doubt: Option<String>,
        /// The error of a state that would newly fail, while the others run.
        failure: Option<String>,
    },
    /// Another verdict, with the warnings that only the branch has.
    Warned(Box<Self>, Vec<String>),
    /// The branch does not render, for this reason.
    Failed(String),
    /// The effect cannot be determined, for this reason.
    Unknown(String),
}

/// A digest of a complete change, without the unchanged lines of its diffs.
pub(crate) type ChangeKey = [u8; 32];

/// A change of one minion, with the keys by which it is grouped.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct FoundChange {
    pub change: PreviewChange,
    pub exact_key: ChangeKey,
    /// The key of the change with `<id>` in place of the minion's id.
    pub general_key: ChangeKey,
}

impl<T> Sides<T> {
    pub(crate) fn from_fn(value_of: impl Fn(Side) -> T) -> Self {
        Self { current: value_of(Side::Current), branch: value_of(Side::Branch) }
    }

    pub(crate) fn get(&self, side: Side) -> &T {
        match side {
            Side::Current => &self.current,
            Side::Branch => &self.branch,
        }
    }
}

impl FoundChange {
    /// Returns the approximate size of the change, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let PreviewChange { id, function, name, sls, details, .. } = &self.change;
        let of_details = details.iter().flat_map(|detail| [&detail.subject, &detail.diff]);
        let texts: usize = of_details.chain([id, function, name, sls]).map(String::len).sum();
        texts + OVERHEAD_BYTES * (1 + details.len())
    }
}
