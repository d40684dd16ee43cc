//! The `git.*` functions and states, which manage repositories on the host with the `git` program.

mod config;
mod functions;
mod latest;
mod present;
mod program;

pub(super) use functions::FUNCTIONS;

use crate::limit::Limit;
use crate::{Args, FunctionError, Host, StateFunction, parameters};

pub(super) const STATES: &[StateFunction] = &[
    StateFunction {
        name: "git.cloned",
        parameters: parameters!(
            "name, target, branch=None, user=None, password=None, identity=None, https_user=None, \
             https_pass=None, output_encoding=None"
        ),
        check: latest::cloned,
        watch: None,
    },
    StateFunction {
        name: "git.config_set",
        parameters: parameters!(
            "name, value=None, multivar=None, repo=None, user=None, password=None, \
             output_encoding=None, global=False"
        ),
        check: config::set,
        watch: None,
    },
    StateFunction {
        name: "git.config_unset",
        parameters: parameters!(
            "name, value_regex=None, repo=None, user=None, password=None, output_encoding=None, \
             global=False, all=False"
        ),
        check: config::unset,
        watch: None,
    },
    StateFunction::new(
        "git.detached",
        parameters!(
            "name, rev, target, remote='origin', user=None, password=None, force_clone=False, \
             force_checkout=False, fetch_remote=True, hard_reset=False, submodules=False, \
             identity=None, https_user=None, https_pass=None, output_encoding=None"
        ),
        latest::detached,
    ),
    StateFunction {
        name: "git.latest",
        parameters: parameters!(
            "name, target, rev='HEAD', branch=None, user=None, password=None, update_head=True, \
             force_checkout=False, force_clone=False, force_fetch=False, force_reset=False, \
             submodules=False, bare=False, mirror=False, remote='origin', fetch_tags=True, \
             sync_tags=True, depth=None, identity=None, https_user=None, https_pass=None, \
             refspec_branch='*', refspec_tag='*', output_encoding=None, force=None, \
             always_fetch=None"
        ),
        check: latest::latest,
        watch: None,
    },
    StateFunction::new(
        "git.present",
        parameters!(
            "name, force=False, bare=True, template=None, separate_git_dir=None, shared=None, \
             user=None, password=None, output_encoding=None"
        ),
        present::present,
    ),
];

/// The features of Salt's `git` functions that are not built in.
pub(super) const LIMITS: &[Limit] = &[
    Limit::arguments(&["no_index"])
        .of_functions(&["git.diff"])
        .never_bridged("run `git diff --no-index` with cmd.run"),
    Limit::arguments(&["redact_auth"])
        .of_functions(&["git.remote_get", "git.remotes"])
        .never_bridged("read the URL with git.config_get"),
    Limit::arguments(&["https_user", "https_pass", "push_https_user", "push_https_pass"])
        .of_functions(&["git.remote_set"]),
];

/// Returns an error message if `git` is not installed or the user in the `user` argument does not
/// exist. An earlier state could still provide either.
fn missing_prerequisite(host: &Host, args: &Args) -> Result<Option<String>, FunctionError> {
    let user = args.non_empty_text("user")?.filter(|user| host.uid(user).is_none());
    let program = host.which("git").is_none().then(|| "git is not installed".into());
    Ok(program.or(user.map(|user| format!("User {user} is not available"))))
}
