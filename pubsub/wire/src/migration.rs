//! What `saltern assess` and `saltern state test` report. The minion's program, which has the state
//! engine, makes it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What would become of a Salt tree under Saltern.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Assessment {
    /// The minions that it was rendered for.
    pub minions: Vec<String>,
    /// How many SLS files the state tree has.
    pub sls: usize,
    /// The built-in state functions that it uses, each with its places as `FILE:LINE`.
    pub native: BTreeMap<String, Vec<String>>,
    /// With `--against-salt`: how many renderings gave the same data on both sides.
    pub same_as_salt: Option<usize>,
    /// Everything else, the gravest first.
    pub findings: Vec<Finding>,
    /// Whether nothing is refused, different or unknown.
    pub ready: bool,
    /// Whether to switch, in one line.
    pub verdict: String,
}

/// One thing to know about a line of a tree.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// What it means for a switch.
    pub kind: FindingKind,
    /// The path in the tree, behind `pillar:` for the pillar.
    pub file: String,
    /// From 1.
    pub line: usize,
    /// What stands there.
    pub message: String,
}

/// What a finding means for a switch.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// It does not run, with the bridge or without.
    Refused,
    /// Stock Salt renders other data.
    Mismatch,
    /// It could not be judged here.
    Unknown,
    /// It needs the bridge.
    Bridge,
    /// It is not built in, and no rendering came to it.
    Unreached,
    /// It runs, in another way than under stock Salt.
    Differs,
    /// A minion could obtain pillar by inventing a grain.
    Exposed,
}

/// The result of one expectation of a test file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TestCase {
    /// The test file, by its path in the tree.
    pub file: String,
    /// What was expected.
    pub name: String,
    /// Whether it held; null if it was not tried.
    pub result: Option<bool>,
    /// Why it failed or was not tried.
    pub comment: String,
}
