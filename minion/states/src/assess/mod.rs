//! Assesses how a Salt tree would behave under Saltern, without running it.
//!
//! An assessment has up to five passes:
//!
//! 1. For each given minion, render its pillar and top file, compile its highstate, and validate
//!    each state and its templates. The result is exact for these minions.
//! 2. Render every remaining SLS on its own, for the first minion. An orchestration gets the
//!    id and the functions that it has on a master.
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
mod orchestration;
mod render;
mod scan;
mod template;
mod text_pass;

pub use offline::OfflineHost;
pub use template::FileTemplate;

use findings::Findings;
use saltern_bridge::{Bridge, CustomModules};
use saltern_sls::compile::State;
use saltern_sls::data::Value;
use saltern_sls::{BASE, Error, Minion, Renderer, Tree, pillar};
use saltern_wire::Map;
use saltern_wire::migration::{Assessment, Finding};
use std::io;
use std::sync::Arc;

/// The input of an assessment, consisting of the trees to assess, the minions to render them for,
/// and the functions that are built in.
pub struct AssessmentInput<'a> {
    /// The state tree.
    pub files: Arc<dyn Tree>,
    /// The environment to select from the top file, if the operator named one. Unless the trees
    /// are those of a whole installation, they are then available under that name and as `base`.
    pub environment: Option<&'a str>,
    /// The only environment of the pillar tree that minions get, if one is configured.
    pub pillar_environment: Option<&'a str>,
    /// The findings about Salt's configuration, if the trees are those of a whole installation.
    /// Otherwise the trees have the content of only one environment.
    pub installation: Option<&'a [Finding]>,
    /// The pillar tree.
    pub pillar: Arc<dyn Tree>,
    /// The passes over the pillar tree, in the order in which their results are merged.
    pub pillar_passes: &'a [PillarPass],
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

/// One pass over the pillar tree, with its own top files.
pub struct PillarPass {
    /// The files that the pass sees.
    pub tree: Arc<dyn Tree>,
    /// Whether templates see the result of the earlier passes as `pillar`.
    pub sees_earlier_data: bool,
}

/// The type of [`AssessmentInput::find_missing_inputs`].
pub type MissingInputsFn<'a> = dyn Fn(&State, &Minion, bool) -> io::Result<Vec<Error>> + 'a;

impl AssessmentInput<'_> {
    /// Returns the environments of `tree` whose files are assessed.
    fn environments(&self, tree: &Arc<dyn Tree>) -> Vec<String> {
        if self.installation.is_none() {
            return vec![BASE.into()];
        }

        let is_pillar = Arc::ptr_eq(tree, &self.pillar);
        let only = if is_pillar { self.pillar_environment } else { self.environment };
        let mut environments = tree.environments();
        environments.retain(|name| only.is_none_or(|only| only == name));
        environments
    }

    /// Renders the pillar of `minion`, pass by pass. Fails with the first error.
    fn render_pillar(&self, minion: &Minion) -> Result<Value, Error> {
        let mut merged: Option<Value> = None;
        for pass in self.pillar_passes {
            let mut subject = minion.clone();
            if let Some(earlier) = merged.as_ref().filter(|_| pass.sees_earlier_data) {
                subject.pillar = earlier.clone();
            }

            let renderer = Renderer::new(pass.tree.clone(), self.pillar_host.clone(), &subject);
            let part = pillar::gather(&renderer, self.pillar_environment)?.data;
            match &merged {
                Some(merged) => pillar::merge(&minion.options, merged, &part)?,
                None => merged = Some(part),
            }
        }
        Ok(merged.unwrap_or_else(|| minion.pillar.clone()))
    }

    /// Returns the name under which the files of `environment` are assessed.
    fn assessed_as(&self, environment: &str) -> String {
        if self.installation.is_some() { environment.into() } else { BASE.into() }
    }
}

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
    let mut findings =
        Findings::new(input.installation.unwrap_or_default(), input.installation.is_some());
    let mut rendered = render::render_trees(input, &mut findings)?;
    if let Some(new_bridge) = new_bridge {
        compare::add_salt_grains(input, &mut rendered, new_bridge)?;
    }
    text_pass::scan_trees(input, &grains::unchecked_grains(&rendered), &mut findings)?;

    let same_as_salt = new_bridge
        .map(|bridge| compare::compare_with_salt(input, &rendered, bridge, &mut findings))
        .transpose()?;
    grains::check_grains(input, &rendered, &mut findings)?;

    let sls_count = render::sls_names(input, &input.files)?.len();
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
