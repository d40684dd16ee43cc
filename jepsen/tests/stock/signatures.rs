//! Compares the signature of every built-in function, state, runner and wheel function with Salt's.
//!
//! A positional argument must mean the same as in Salt, and each of Salt's named parameters must
//! exist, even if it is refused. The reference is Salt 3008, or 3007 for the modules that 3008
//! dropped. `**kwargs` is not compared, because most built-in functions lack it on purpose.

use crate::machine::REPOSITORY;
use saltern_fleet::process;
use saltern_lab::stock::{Release, Salt};
use saltern_wire::catalog::{self, Parameter, ParameterKind, Support};
use saltern_wire::runner::catalog::RUNNERS;
use saltern_wire::salt_states;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::Path;

/// The functions that Salt does not have, by [`Signature::label`].
const ONLY_IN_SALTERN: &str = "
    modules/agent.upgrade modules/beacons.status modules/file.is_bin_file modules/file.is_empty
    modules/file.is_text_file modules/file.list_files modules/machine.change
    modules/machine.inspect modules/state.apply_plan modules/state.check modules/state.deploy
    modules/state.dismiss_leftovers modules/state.dismiss_owed modules/state.list_owed
    modules/state.list_undoable modules/state.plan modules/state.shadow modules/state.undo
    modules/statistics.sample modules/status.refusals modules/saltutil.ssh modules/test.fail
    modules/pkg.inventory modules/pkg.reboot_reasons states/pkg.patched states/system.reboot
    runners/patch.run runners/rollout.run
";

/// The functions whose signatures differ on purpose.
const EXCEPTIONS: [&str; 2] = [
    // `compressed` is false by default, because only `salt-cp` calls it, and does not compress.
    "modules/cp.recv_chunked",
    // Salt's function passes `*args` on to `state.apply`, whose parameters Saltern's catalog lists.
    "modules/state.test",
];

/// The signature of a built-in function of any kind.
struct Signature {
    /// The directory of Salt's source that has the functions of this kind.
    directory: &'static str,
    name: String,
    parameters: &'static [Parameter],
    /// The number of leading parameters that may be passed by position.
    positional: usize,
}

/// A parameter of a function of Salt.
#[derive(Deserialize)]
struct SaltParameter {
    name: String,
    kind: SaltKind,
    /// The `repr` of the default, or `None` if there is none.
    default: Option<String>,
}

/// The kinds of Python's `inspect.Parameter`.
#[derive(Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum SaltKind {
    PositionalOrKeyword,
    VarPositional,
    KeywordOnly,
    VarKeyword,
}

impl Signature {
    fn new(directory: &'static str, name: &str, parameters: &'static [Parameter]) -> Self {
        Self { directory, name: name.into(), parameters, positional: parameters.len() }
    }

    /// Returns a name that is unique among all kinds, such as `modules/cmd.run`.
    fn label(&self) -> String {
        format!("{}/{}", self.directory, self.name)
    }

    /// Returns what is wrong with the counterpart of Salt's parameter `theirs` at `position`, or
    /// `None` if they agree.
    fn difference(&self, position: usize, theirs: &SaltParameter) -> Option<String> {
        let name = theirs.name.as_str();
        let at_position = self.parameters.get(position);
        let has_name = |ours: &&Parameter| ours.is_single() && ours.name == name;
        let ours = match theirs.kind {
            SaltKind::PositionalOrKeyword => {
                at_position.filter(|_| position < self.positional).filter(has_name)
            }
            SaltKind::VarPositional => at_position.filter(|ours| ours.form == ParameterKind::Rest),
            SaltKind::KeywordOnly => self.parameters.iter().find(has_name),
            SaltKind::VarKeyword => return None,
        };
        let Some(ours) = ours else {
            return Some(format!("Salt has `{name}` at position {}", position + 1));
        };

        // A refused parameter accepts only its default, so that must be Salt's.
        let default = theirs.default.as_deref().unwrap_or_default().trim_matches('\'');
        let has_same_default =
            matches!(ours.form, ParameterKind::Optional(own) if own.trim_matches('\'') == default);
        (ours.support == Support::Refused && !has_same_default)
            .then(|| format!("Salt's default of `{name}` is {default}"))
    }
}

/// Returns the signatures of all built-in functions.
fn built_in() -> anyhow::Result<Vec<Signature>> {
    let mut signatures = Vec::new();
    for entry in catalog::all() {
        signatures.push(Signature::new("modules", entry.name, entry.parameters));
    }
    for state in saltern_modules::all_states() {
        signatures.push(Signature::new("states", state.name, state.parameters));
    }
    for name in salt_states::NAMES {
        let parameters = salt_states::parameters_of(name)?;
        signatures.push(Signature::new("states", &format!("salt.{name}"), parameters));
    }
    for runner in RUNNERS.iter() {
        let directory = if runner.is_wheel() { "wheel" } else { "runners" };
        let signature = Signature::new(directory, runner.name, runner.parameters);
        signatures.push(Signature { positional: runner.positional, ..signature });
    }
    Ok(signatures)
}

/// Returns the parameters that each of `signatures` has in `release`, or `None` for a function that
/// the release does not have.
fn ask_salt(
    release: Release,
    signatures: &[Signature],
) -> anyhow::Result<Vec<Option<Vec<SaltParameter>>>> {
    let salt = Salt::install(Path::new(REPOSITORY), release)?;
    let script = format!("{REPOSITORY}/jepsen/salt/signatures.py");
    let names: Vec<[&str; 2]> =
        signatures.iter().map(|signature| [signature.directory, signature.name.as_str()]).collect();

    let output = process::run(&salt.program("python"), &[script], &serde_json::to_string(&names)?)?;
    Ok(serde_json::from_str(&output)?)
}

#[test]
fn every_signature_is_that_of_stock_salt() -> anyhow::Result<()> {
    let signatures = built_in()?;
    let newer = ask_salt(Release::V3008, &signatures)?;
    let older = ask_salt(Release::V3007, &signatures)?;
    assert_eq!([newer.len(), older.len()], [signatures.len(); 2]);

    let mut problems = Vec::new();
    let mut only_in_saltern = BTreeSet::new();
    for (ours, (newer, older)) in signatures.iter().zip(newer.into_iter().zip(older)) {
        let label = ours.label();
        let Some(theirs) = newer.or(older) else {
            only_in_saltern.insert(label);
            continue;
        };

        let difference =
            theirs.iter().enumerate().find_map(|(position, one)| ours.difference(position, one));
        match (difference, EXCEPTIONS.contains(&label.as_str())) {
            (Some(difference), false) => {
                let names: Vec<&str> = theirs.iter().map(|one| one.name.as_str()).collect();
                let usage = catalog::usage(&ours.name, ours.parameters);
                let names = names.join(", ");
                problems.push(format!("{label}: {difference}\n  Salt: {names}\n  ours: {usage}"));
            }
            (None, true) => problems.push(format!("{label} needs no entry in EXCEPTIONS")),
            (Some(_), true) | (None, false) => {}
        }
    }

    let listed: BTreeSet<String> = ONLY_IN_SALTERN.split_whitespace().map(str::to_owned).collect();
    for label in listed.symmetric_difference(&only_in_saltern) {
        problems.push(format!("{label} must be in either Salt or ONLY_IN_SALTERN"));
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}
