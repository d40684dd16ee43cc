//! The `git.*` execution functions.
//!
//! Salt's `git_opts` is not supported, and `opts` accepts only a fixed list of options for each
//! command. Options such as `-c`, `--upload-pack`, `--template` and `--output` would let a caller
//! with permission for one function do anything on the host.

use super::config;
use super::program::{Git, non_option_arg, parse_refs};
use crate::args::check_options;
use crate::file::absolute_path_arg;
use crate::host::without_password;
use crate::{
    Access, Args, ArgumentError, Function, FunctionError, FunctionResult, Host, HostMut, Program,
};
use saltern_wire::Value;
use serde_json::json;
use std::collections::BTreeMap;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("git.add", |host, args| {
        run(host, args, &["add", "--verbose"], "Afu all force update", &["filename"])
    }),
    Function::writes("git.branch", |host, args| {
        run(host, args, &["branch"], "dDfmM delete force", &["name"]).map(return_true)
    }),
    Function::writes("git.checkout", checkout),
    Function::writes("git.clone", clone),
    Function::writes("git.commit", |host, args| {
        let message = format!("--message={}", args.required_text("message")?);
        run(
            host,
            args,
            &["commit", &message],
            "as all amend allow-empty author signoff",
            &["filename"],
        )
    }),
    Function::reads("git.config_get", config_get),
    Function::writes("git.config_set", |host, args| {
        config::set(host, &to_state_args(args))?.apply(host)?;
        config_get(host, &args.clone().with("all", true))
    }),
    Function::writes("git.config_unset", |host, args| {
        config::unset(host, &to_state_args(args))?.apply(host).map(return_true)
    }),
    Function::reads("git.current_branch", |host, args| {
        read(host, args, &["rev-parse", "--abbrev-ref", "HEAD"]).map(return_output)
    }),
    Function::reads("git.describe", |host, args| {
        read(host, args, &["describe", "--always", &rev(args)?]).map(return_output)
    }),
    Function::writes("git.fetch", |host, args| {
        run(
            host,
            args,
            &["fetch"],
            "fpt all force prune tags depth unshallow",
            &["remote", "refspecs"],
        )
    }),
    Function::writes("git.init", |host, args| {
        let git = open(host, args)?;
        let init =
            git.standalone_command(&["init"]).args(args.flag("bare", false)?.then_some("--bare"));
        host.run(&init.args(allowed_options(args, "q initial-branch shared")?).arg(&git.dir))?
            .checked()
            .map(return_output)
    }),
    Function::reads("git.is_worktree", |host, args| {
        let file = format!("{}/.git", absolute_path_arg(host, args, "cwd")?);
        let pointer = host.read_text(host.follow(file)?).ok().flatten();
        Ok(json!(pointer.is_some_and(|pointer| pointer.contains("/worktrees/"))).into())
    }),
    Function::reads("git.list_branches", |host, args| {
        list_refs(
            host,
            args,
            if args.flag("remote", false)? { "refs/remotes/" } else { "refs/heads/" },
        )
    }),
    Function::reads("git.list_tags", |host, args| list_refs(host, args, "refs/tags/")),
    Function::reads("git.ls_remote", ls_remote),
    Function::writes("git.merge", |host, args| {
        run(host, args, &["merge"], "q ff-only no-ff squash abort", &["rev"])
    }),
    Function::writes("git.pull", |host, args| {
        run(
            host,
            args,
            &["pull"],
            "pq ff-only rebase no-rebase autostash prune tags recurse-submodules",
            &[],
        )
    }),
    Function::writes("git.push", |host, args| {
        run(
            host,
            args,
            &["push"],
            "fu force force-with-lease tags set-upstream",
            &["remote", "ref"],
        )
    }),
    Function::reads("git.remotes", remotes),
    Function::writes("git.reset", |host, args| {
        run(host, args, &["reset"], "q hard soft mixed keep", &[])
    }),
    Function::reads("git.revision", |host, args| {
        read(
            host,
            args,
            &[
                "rev-parse",
                if args.flag("short", false)? { "--short" } else { "--verify" },
                &rev(args)?,
            ],
        )
        .map(return_output)
    }),
    Function::reads("git.status", status),
    Function::reads("git.version", |host, _| {
        Ok(json!(host.query(&Program::new("git").arg("--version"))?.checked()?.split(' ').nth(2))
            .into())
    }),
];

/// Wraps a command's output as the function's return.
fn return_output(output: String) -> crate::FunctionOutput {
    json!(output).into()
}

/// Discards a result and returns `true`, for functions that only report success.
fn return_true<T>(_: T) -> crate::FunctionOutput {
    json!(true).into()
}

/// Returns the `rev` argument, which defaults to `HEAD`.
fn rev(args: &Args) -> Result<String, FunctionError> {
    Ok(non_option_arg(args, "rev")?.unwrap_or_else(|| "HEAD".into()))
}

/// Maps the arguments `key` and `cwd` of a `git.config_*` function to `name` and `repo`, which the
/// equivalent state expects.
fn to_state_args(args: &Args) -> Args {
    args.clone().with("name", json!(args.get("key"))).with("repo", json!(args.get("cwd")))
}

/// Returns a git runner for the repository in the `cwd` argument.
fn open(host: &Host, args: &Args) -> Result<Git, FunctionError> {
    Git::new(
        host,
        args,
        &absolute_path_arg(host, args, "cwd")?,
        &args.text("url")?.unwrap_or_default(),
    )
}

/// Splits the `opts` argument into command-line arguments, and fails if it has an option that is
/// not allowed.
///
/// `allowed` is a list separated by spaces. Its first item holds the letters of the allowed short
/// options. The other items are the names of the allowed long options.
fn allowed_options(args: &Args, allowed: &str) -> Result<Vec<String>, FunctionError> {
    let words = args.shell_words("opts")?;
    let allowed = Vec::from_iter(allowed.split(' '));
    let options: Vec<String> = words.iter().filter(|word| word.starts_with('-')).cloned().collect();
    check_options(&options, allowed[0], &allowed[1..])?;
    Ok(words)
}

/// Runs a read-only git command in the repository in the `cwd` argument, and returns its output.
fn read(host: &Host, args: &Args, arguments: &[&str]) -> Result<String, FunctionError> {
    open(host, args)?.read(host, arguments)
}

/// Runs the git subcommand `command` in the repository in the `cwd` argument, and returns its
/// combined stdout and stderr.
///
/// The command line continues with `--force` if `force` is set, then `opts`, then the values of the
/// function arguments named in `arguments`. `allowed` lists the options that `opts` may have, in
/// the format of [`allowed_options`].
fn run(
    host: &HostMut,
    args: &Args,
    command: &[&str],
    allowed: &str,
    arguments: &[&str],
) -> FunctionResult {
    let git = open(host, args)?;
    let mut program = git
        .command(command)
        .args(args.flag("force", false)?.then_some("--force"))
        .args(allowed_options(args, allowed)?);
    for argument in arguments {
        program = program.args(non_option_arg(args, argument)?);
    }

    host.run(&Program {
        merges_output: true,
        output_bytes_max: host.context.output_bytes_max,
        ..program
    })?
    .checked()
    .map(return_output)
}

/// Implements `git.checkout`. Without a revision or a new branch, git would do nothing and succeed.
fn checkout(host: &HostMut, args: &Args) -> FunctionResult {
    let creates_branch = args.shell_words("opts")?.iter().any(|word| word == "-b" || word == "-B");
    if !creates_branch && args.non_empty("rev").is_none() {
        return Err(
            ArgumentError("argument rev is required unless opts has -b or -B".into()).into()
        );
    }
    run(host, args, &["checkout"], "bBft force track detach", &["rev"])
}

/// Implements `git.clone`, which clones `url` into `cwd`, or into its subdirectory `name`.
fn clone(host: &HostMut, args: &Args) -> FunctionResult {
    let git = open(host, args)?;
    let dir = args
        .non_empty_text("name")?
        .map_or_else(|| git.dir.clone(), |name| format!("{}/{name}", git.dir));
    let options = allowed_options(
        args,
        "bo bare mirror branch origin depth single-branch recursive recurse-submodules",
    )?;

    host.run(
        &git.standalone_command(&["clone"])
            .args(options)
            .args(non_option_arg(args, "url")?)
            .path_arg("", dir, Access::ByName),
    )?
    .checked()
    .map(return_true)
}

/// Implements `git.config_get`. Returns the last value of `key`, all its values with `all`, or
/// `null` if it is not set.
fn config_get(host: &Host, args: &Args) -> FunctionResult {
    let (git, scope_option) = config::scope(host, args, "cwd")?;
    let values = config::query_entries(
        host,
        &git,
        &[scope_option, "--get-all", "--", &args.required_text("key")?],
    )?;
    Ok(if args.flag("all", false)? && !values.is_empty() {
        json!(values)
    } else {
        json!(values.last())
    }
    .into())
}

/// Returns the short names of the refs whose full names begin with `prefix`.
fn list_refs(host: &Host, args: &Args, prefix: &str) -> FunctionResult {
    Ok(Value::from_iter(
        read(host, args, &["for-each-ref", "--format=%(refname:short)", prefix])?.lines(),
    )
    .into())
}

/// Implements `git.ls_remote`, which returns the object ids of a remote's refs by name.
fn ls_remote(host: &Host, args: &Args) -> FunctionResult {
    let remote = non_option_arg(args, "remote")?.unwrap_or_else(|| "origin".into());
    let git = open(host, &args.clone().with_default("cwd", "/").with("url", remote.as_str()))?;
    let program = git
        .command(&["ls-remote"])
        .args(allowed_options(args, "t heads tags refs")?)
        .arg(remote)
        .args(non_option_arg(args, "ref")?);
    Ok(json!(parse_refs(&host.query(&program)?.checked()?)).into())
}

/// Implements `git.remotes`, which returns the fetch and push URLs of each remote, without
/// passwords.
fn remotes(host: &Host, args: &Args) -> FunctionResult {
    let mut remotes = json!({});
    for (name, rest) in
        read(host, args, &["remote", "--verbose"])?.lines().filter_map(|line| line.split_once('\t'))
    {
        let (url, direction) = rest.rsplit_once(" (").unwrap_or((rest, "fetch"));
        remotes[name][direction.split(')').next().unwrap_or(direction)] =
            without_password(url).into();
    }
    Ok(remotes.into())
}

/// Implements `git.status`, which returns the changed paths grouped by their status.
fn status(host: &Host, args: &Args) -> FunctionResult {
    let output = read(host, args, &["status", "--porcelain", "-z", "--no-renames"])?;
    let mut files = BTreeMap::<_, Vec<_>>::new();
    for (code, path) in output.split('\0').filter_map(|line| line.split_at_checked(3)) {
        let status_name = match code.trim() {
            "M" => "modified",
            "D" => "deleted",
            "A" => "new",
            "??" => "untracked",
            other => other,
        };
        files.entry(status_name).or_default().push(path);
    }
    Ok(json!(files).into())
}
