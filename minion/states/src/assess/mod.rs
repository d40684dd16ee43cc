//! Assesses how a Salt tree would behave under Saltern, without running it.
//!
//! An assessment has up to five passes:
//!
//! 1. For each given minion, render its pillar and top file, compile its highstate, and validate
//!    each state and its templates. The result is exact for these minions.
//! 2. Render every remaining SLS on its own, for the first minion.
//! 3. Scan every file as text. This covers all template branches, but only by pattern matching.
//! 4. Optionally, render each of those SLS again with stock Salt, and compare the results. Each
//!    engine uses its own grains.
//! 5. Check that Saltern runs on each minion's system, and that no output depends on a grain that
//!    differs from Salt's.
//!
//! No state runs. States are validated by the same code that rejects them in a real run. Anything
//! that cannot be validated is reported as unknown, and counts against switching to Saltern.
//!
//! Read-only functions that templates call run on this machine, not on the assessed minion. A
//! function name that a template builds dynamically is found only if a rendering reaches it.

mod compare;
mod findings;
mod grains;
mod offline;
mod render;
mod scan;
mod template;
mod text_pass;

pub use offline::OfflineHost;
pub use template::FileTemplate;

use findings::Findings;
use saltern_bridge::{Bridge, CustomModules};
use saltern_sls::compile::State;
use saltern_sls::{Error, Minion, Tree};
use saltern_wire::Map;
use saltern_wire::migration::Assessment;
use std::io;
use std::sync::Arc;

/// The input of an assessment, consisting of the trees to assess, the minions to render them for,
/// and the functions that are built in.
pub struct AssessmentInput<'a> {
    /// The state tree, in the environment `base`.
    pub files: Arc<dyn Tree>,
    /// The environment to select from the top file, if the operator named one. Both trees are then
    /// available under that name as well as under `base`.
    pub environment: Option<&'a str>,
    /// The pillar tree.
    pub pillar: Arc<dyn Tree>,
    /// The custom Python modules in the state tree, such as `_modules` and `_grains`.
    pub custom_python: &'a CustomModules,
    /// The minions for which the trees are rendered, with the grains that they would have in
    /// Saltern.
    pub minions: &'a [Minion],
    /// The grains that each of `minions` has in Salt, as far as the operator has given them.
    pub salt_grains: &'a [Map],
    /// The execution functions that templates in the state tree can call.
    pub host: Arc<OfflineHost>,
    /// The execution functions that templates in the pillar tree can call.
    pub pillar_host: Arc<OfflineHost>,
    /// A function that returns whether a state function with the given name is built in.
    pub has_state: fn(&str) -> bool,
    /// A function that returns the errors with which a minion would reject a state if it could not
    /// fall back on stock Salt.
    pub validate_state: &'a dyn Fn(&State, &Minion) -> Vec<Error>,
    /// A function that returns the errors with which a minion that has masters would reject the
    /// whole run, because a file or a pillar key of the state is missing. The flag is whether to
    /// generate the state's content, too.
    pub find_missing_inputs: &'a MissingInputsFn<'a>,
}

/// The type of [`AssessmentInput::find_missing_inputs`].
pub type MissingInputsFn<'a> = dyn Fn(&State, &Minion, bool) -> io::Result<Vec<Error>> + 'a;

/// Assesses how a Salt tree would behave under Saltern, and returns the findings and a verdict.
///
/// If `new_bridge` is given, every SLS is also rendered by stock Salt, and the results are
/// compared. `new_bridge` starts a stock Salt process, and is called once for the state tree and
/// once for the pillar tree.
///
/// Fails if a tree cannot be read or stock Salt does not start.
pub fn assess(
    input: &AssessmentInput<'_>,
    new_bridge: Option<&dyn Fn() -> Bridge>,
) -> io::Result<Assessment> {
    let mut findings = Findings::default();
    let mut rendered = render::render_trees(input, &mut findings)?;
    if let Some(new_bridge) = new_bridge {
        compare::add_salt_grains(input, &mut rendered, new_bridge)?;
    }
    text_pass::scan_trees(input, &grains::unchecked_grains(&rendered), &mut findings)?;

    let same_as_salt = new_bridge
        .map(|bridge| compare::compare_with_salt(input, &rendered, bridge, &mut findings))
        .transpose()?;
    grains::check_grains(input, &rendered, &mut findings)?;

    let sls_count = render::sls_names(&input.files)?.len();
    Ok(Assessment {
        minions: input.minions.iter().map(id_of_minion).collect(),
        sls: sls_count,
        same_as_salt,
        ..findings.into_assessment()
    })
}

/// Returns the ID of `minion`.
fn id_of_minion(minion: &Minion) -> String {
    minion.options.get_attr("id").unwrap_or_default().to_string()
}
