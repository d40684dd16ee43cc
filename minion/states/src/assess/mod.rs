//! What would become of a Salt tree under Saltern, found out without running it.
//!
//! ```text
//!   for each minion   pillar ── top ── compile ── judge each state and its templates     exact, for these minions
//!   each other SLS    alone, for the first minion
//!   every file        read as text                                                       all branches, by their looks
//!   against Salt      each of those SLS once more, by stock Salt
//! ```
//!
//! **Invariants.** No state runs. States are judged by the code that refuses a real run. What could
//! not be judged is reported as unknown and counts against a switch.
//!
//! **Caveats.** Functions that only read answer for this machine, not for the minion. A name that a
//! template puts together is found only where a rendering comes to it.

mod against;
mod findings;
mod offline;
mod read;
mod render;
mod scan;
mod template;

pub use offline::Offline;
pub use template::FileTemplate;

use findings::Findings;
use saltern_bridge::{Bridge, OwnPython};
use saltern_sls::compile::State;
use saltern_sls::{Error, Host, Minion, Tree};
use saltern_wire::migration::Assessment;
use std::io;
use std::sync::Arc;

/// A tree, and what the minion's program knows.
pub struct Subject<'a> {
    /// The state tree, in the environment `base`.
    pub files: Arc<dyn Tree>,
    /// The section of the top file that is meant, if one was named. Both trees are there under that
    /// name too.
    pub environment: Option<&'a str>,
    /// The pillar tree.
    pub pillar: Arc<dyn Tree>,
    /// The Python of the state tree.
    pub own: &'a OwnPython,
    /// For whom it is rendered.
    pub minions: &'a [Minion],
    /// The built-in execution functions.
    pub host: Arc<dyn Host>,
    /// The same for the pillar.
    pub pillar_host: Arc<dyn Host>,
    /// Whether there is a built-in state function of this name.
    pub has_state: fn(&str) -> bool,
    /// Why a minion without the bridge would refuse a state.
    pub judge: &'a dyn Fn(&State) -> Vec<Error>,
}

/// Assesses a tree. With `salt`, which gives a bridge for each tree, every SLS is rendered by stock
/// Salt too.
pub fn assess(subject: &Subject<'_>, salt: Option<&dyn Fn() -> Bridge>) -> io::Result<Assessment> {
    let mut findings = Findings::default();
    let rendered = render::all(subject, &mut findings)?;
    read::all(subject, &mut findings)?;

    let same_as_salt =
        salt.map(|bridge| against::all(subject, &rendered, bridge, &mut findings)).transpose()?;
    let sls = render::sls_names(&subject.files)?.len();
    Ok(Assessment {
        minions: subject.minions.iter().map(id).collect(),
        sls,
        same_as_salt,
        ..findings.conclude()
    })
}

fn id(minion: &Minion) -> String {
    minion.options.get_attr("id").unwrap_or_default().to_string()
}
