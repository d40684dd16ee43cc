//! The `gem.*` states, which manage Ruby packages with the `gem` of the host, RVM or rbenv.

use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, Host, Program, StateFunction, parameters,
    python,
};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new(
        "gem.installed",
        parameters!(
            "name, ruby=None, gem_bin=None, user=None, version=None, rdoc=False, ri=False, \
             pre_releases=False, proxy=None, source=None"
        ),
        |host, args| CheckOutcome::or_missing_prerequisite(installed(host, args)),
    ),
    StateFunction::new(
        "gem.removed",
        parameters!("name, ruby=None, user=None, gem_bin=None"),
        |host, args| CheckOutcome::or_missing_prerequisite(removed(host, args)),
    ),
];

fn installed(host: &Host, args: &Args) -> CheckResult {
    let name = args.word("name", "._-")?;
    let gem = gem_command(host, args)?;
    let documents = args.flag("rdoc", false)? && args.flag("ri", false)?;
    let install = gem
        .clone()
        .args(["install", &name])
        .args((!documents).then_some("--no-document"))
        .args(args.switches(&[("pre_releases", "--prerelease")])?)
        .args(args.options(&[
            ("version", "--version"),
            ("proxy", "--http-proxy"),
            ("source", "--source"),
        ])?);
    if is_installed(host, args, gem, &name)? {
        return CheckOutcome::in_sync("Gem is already installed.");
    }

    CheckOutcome::known_change(
        &format!("The gem {name}"),
        "installed",
        json!({name: "Installed"}),
        move |host| host.execute(&install),
    )
}

fn removed(host: &Host, args: &Args) -> CheckResult {
    let name = args.word("name", "._-")?;
    let gem = gem_command(host, args)?;
    let uninstall = gem.clone().args(["uninstall", &name, "--all", "--executables"]);
    if !is_installed(host, args, gem, &name)? {
        return CheckOutcome::in_sync("Gem is not installed.");
    }

    CheckOutcome::known_change(
        &format!("The gem {name}"),
        "removed",
        json!({name: "Removed"}),
        move |host| host.execute(&uninstall),
    )
}

fn is_installed(host: &Host, args: &Args, gem: Program, name: &str) -> Result<bool, FunctionError> {
    let list = gem
        .args(["list", "--installed", "--exact", name])
        .args(args.options(&[("version", "--version")])?);
    let output = host.query(&list)?;
    if output.stdout.ends_with("false") { Ok(false) } else { output.checked().map(|_| true) }
}

/// Returns the `gem` command to run. The first available of these is used: the argument `gem_bin`,
/// RVM's `gem`, rbenv's `gem`, the host's `gem`.
fn gem_command(host: &Host, args: &Args) -> Result<Program, FunctionError> {
    let user = args.non_empty_line("user")?;
    let ruby = args.non_empty_line("ruby")?;
    let home = user.as_ref().and_then(|user| host.home(user));

    // RVM and rbenv can each be installed in the user's home or system-wide.
    let rvm_paths = home
        .iter()
        .map(|home| format!("{home}/.rvm/bin/rvm"))
        .chain(["/usr/local/rvm/bin/rvm".into()]);
    let rbenv_root = match (host.tree().option("rbenv.root")?, &home) {
        (Some(root), _) => python::text(&root),
        (None, Some(home)) if user.as_deref() != Some("root") => format!("{home}/.rbenv"),
        (None, _) => "/usr/local/rbenv".into(),
    };

    let program_at = |path: &str| Program::new(host.path(path).to_string_lossy());
    let mut runas = user;
    let program = if let Some(gem_bin) = args.non_empty_line("gem_bin")? {
        Program::new(gem_bin)
    } else if let Some(rvm) = rvm_paths.into_iter().find(|rvm| host.is_file(rvm)) {
        if runas.is_none() {
            runas = host.tree().option("rvm.runas")?.as_ref().map(python::text);
        }
        program_at(&rvm).args([ruby.as_deref().unwrap_or("default"), "do", "gem"])
    } else if host.is_file(format!("{rbenv_root}/bin/rbenv")) {
        let exec = program_at(&format!("{rbenv_root}/bin/rbenv")).args(["exec", "gem"]);
        exec.env("RBENV_ROOT", rbenv_root).env("RBENV_VERSION", ruby.unwrap_or_default())
    } else {
        host.tool("gem")
    };

    Ok(program.runas(runas))
}
