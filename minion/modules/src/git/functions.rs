//! The `git.*` execution functions.
//!
//! `opts` accepts only a fixed list of options for each command. Options such as `--upload-pack`,
//! `--exec` and `--output` would let a caller with permission for one function do anything on the
//! host. `git_opts` accepts any option, so the catalog marks it as code.

use super::program::{Git, non_option, non_option_arg, non_option_items, parse_refs};
use super::{config, present};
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
    Function::writes("git.archive", archive),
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
    Function::reads("git.config_get_regexp", config_get_regexp),
    Function::writes("git.config_set", config_set),
    Function::writes("git.config_unset", |host, args| {
        config::unset(host, &to_state_args(args))?.apply(host).map(return_true)
    }),
    Function::reads("git.current_branch", |host, args| {
        read(host, args, &["rev-parse", "--abbrev-ref", "HEAD"]).map(return_output)
    }),
    Function::reads("git.describe", |host, args| {
        read(host, args, &["describe", "--always", &rev(args)?]).map(return_output)
    }),
    Function::reads("git.diff", diff),
    Function::writes("git.fetch", fetch),
    Function::writes("git.init", |host, args| {
        let git = open(host, args)?;
        let init = present::init_command(host, &git, args, args.flag("bare", false)?)?;
        host.run(&init.args(allowed_options(args, "q initial-branch shared")?).arg(&git.dir))?
            .checked()
            .map(return_output)
    }),
    Function::reads("git.is_worktree", |host, args| Ok(json!(is_worktree(host, args)?).into())),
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
    Function::reads("git.merge_base", merge_base),
    Function::reads("git.merge_tree", merge_tree),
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
    Function::writes("git.rebase", |host, args| {
        let mut program = command(
            host,
            args,
            &["rebase"],
            "qv quiet verbose onto autostash abort continue skip",
        )?;
        for word in args.clone().with_default("rev", "master").shell_words("rev")? {
            program = program.arg(non_option("rev", word)?);
        }
        host.run(&program)?.checked().map(return_output)
    }),
    Function::reads("git.remote_get", remote_get),
    Function::writes("git.remote_set", remote_set),
    Function::reads("git.remotes", remotes),
    Function::writes("git.reset", |host, args| {
        run(host, args, &["reset"], "q hard soft mixed keep", &[])
    }),
    Function::reads("git.rev_parse", |host, args| {
        let allowed = "q quiet verify short abbrev-ref symbolic-full-name show-toplevel git-dir \
                       is-inside-work-tree is-bare-repository";
        let program = command(host, args, &["rev-parse"], allowed)?;
        host.output(&program.args(non_option_arg(args, "rev")?)).map(return_output)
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
    Function::writes("git.rm", |host, args| {
        // In the `C` locale, git would print the bytes of non-ASCII names in octal.
        let program = command(
            host,
            args,
            &["-c", "core.quotePath=false", "rm"],
            "fqr force cached ignore-unmatch",
        )?;
        host.run(&program.arg("--").arg(args.required_text("filename")?))?
            .checked()
            .map(return_output)
    }),
    Function::writes("git.stash", |host, args| {
        let action = non_option_arg(args, "action")?.unwrap_or("save".into());
        let allowed = "akmqu all keep-index message quiet include-untracked index";
        host.run(&command(host, args, &["stash", &action], allowed)?)?.checked().map(return_output)
    }),
    Function::reads("git.status", status),
    Function::writes("git.submodule", |host, args| {
        // `foreach` runs any command.
        let actions = ["add", "deinit", "init", "status", "summary", "sync", "update"];
        let action = args.choice("command", &actions)?.unwrap_or("status");
        let git = open(host, args)?;
        let program = git
            .command(&["submodule", action])
            .args(allowed_options(args, "fq init recursive remote force quiet depth")?);
        host.run(&program)?.checked().map(return_output)
    }),
    Function::writes("git.symbolic_ref", |host, args| {
        run(host, args, &["symbolic-ref"], "dq delete quiet short", &["ref", "value"])
    }),
    Function::writes("git.tag", tag),
    Function::reads("git.version", version),
    Function::writes("git.worktree_add", worktree_add),
    Function::writes("git.worktree_prune", |host, args| {
        let args = args.clone().with_default("verbose", true);
        let program = command(host, &args, &["worktree", "prune"], "nv dry-run verbose")?
            .args(args.switches(&[("dry_run", "--dry-run"), ("verbose", "--verbose")])?)
            .args(args.options(&[("expire", "--expire")])?);
        run_merged(host, program).map(return_output)
    }),
    Function::writes("git.worktree_rm", |host, args| {
        let dir = absolute_path_arg(host, args, "cwd")?;
        if !is_worktree(host, args)? {
            return Err(FunctionError::Failed(format!("{dir} is not a git worktree")));
        }
        host.remove(dir).map(return_true)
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

/// Runs the git `subcommand` in the repository in the `cwd` argument, and returns its
/// combined stdout and stderr.
///
/// The command line continues with `--force` if `force` is set, then `opts`, then the values of the
/// function arguments named in `arguments`. `allowed` lists the options that `opts` may have, in
/// the format of [`allowed_options`].
fn run(
    host: &HostMut,
    args: &Args,
    subcommand: &[&str],
    allowed: &str,
    arguments: &[&str],
) -> FunctionResult {
    let git = open(host, args)?;
    let mut program = git
        .command(subcommand)
        .args(args.flag("force", false)?.then_some("--force"))
        .args(allowed_options(args, allowed)?);
    for argument in arguments {
        program = program.args(non_option_arg(args, argument)?);
    }
    run_merged(host, program).map(return_output)
}

/// Builds the git `subcommand` for the repository in the `cwd` argument, followed by `opts`.
/// `allowed` has the format of [`allowed_options`].
///
/// Do not use it with `identity`, because the copies of keys are deleted when it returns.
fn command(
    host: &Host,
    args: &Args,
    subcommand: &[&str],
    allowed: &str,
) -> Result<Program, FunctionError> {
    Ok(open(host, args)?.command(subcommand).args(allowed_options(args, allowed)?))
}

/// Runs `program` and returns its combined stdout and stderr.
fn run_merged(host: &HostMut, program: Program) -> Result<String, FunctionError> {
    let output_bytes_max = host.context.output_bytes_max;
    host.run(&Program { merges_output: true, output_bytes_max, ..program })?.checked()
}

/// Implements `git.version`. With `versioninfo`, returns the version as a list of its parts, in
/// which numeric parts are integers.
fn version(host: &Host, args: &Args) -> FunctionResult {
    let output = host.query(&Program::new("git").arg("--version"))?.checked()?;
    let version = output.split(' ').nth(2);
    if !args.flag("versioninfo", false)? {
        return Ok(json!(version).into());
    }

    let parts = version.into_iter().flat_map(|version| version.split('.'));
    let parts: Vec<Value> =
        parts.map(|part| part.parse::<u64>().map_or_else(|_| json!(part), Value::from)).collect();
    Ok(json!(parts).into())
}

/// Implements `git.checkout`. Without a revision or a new branch, git would do nothing and succeed.
fn checkout(host: &HostMut, args: &Args) -> FunctionResult {
    let creates_branch = args.shell_words("opts")?.iter().any(|word| word == "-b" || word == "-B");
    if !creates_branch && args.non_empty("rev").is_none() {
        return Err(
            ArgumentError("'rev' argument is required unless -b or -B in opts".into()).into()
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

/// Returns whether the directory in the `cwd` argument is a linked work tree.
fn is_worktree(host: &Host, args: &Args) -> Result<bool, FunctionError> {
    let file = format!("{}/.git", absolute_path_arg(host, args, "cwd")?);
    let pointer = host.read_text(host.follow(file)?).ok().flatten();
    Ok(pointer.is_some_and(|pointer| pointer.contains("/worktrees/")))
}

fn archive(host: &HostMut, args: &Args) -> FunctionResult {
    let git = open(host, args)?;
    let default_prefix = format!("{}/", git.dir.rsplit('/').next().unwrap_or_default());
    let prefix = args.text("prefix")?.unwrap_or(default_prefix);
    let output = host.path(absolute_path_arg(host, args, "output")?);

    // Git derives the format from the name of the output, so it needs the real name.
    let program = git
        .command(&["archive", &format!("--prefix={prefix}")])
        .args(args.options(&[("format", "--format")])?)
        .path_arg("--output=", output, Access::ByName)
        .arg(rev(args)?);
    host.execute(&program).map(return_true)
}

fn config_set(host: &HostMut, args: &Args) -> FunctionResult {
    let state_args = to_state_args(args);
    let (git, scope_option) = config::scope(host, args, "cwd")?;
    match args.text("value")? {
        Some(value) if args.flag("add", false)? && args.get("multivar").is_none() => {
            let key = args.required_text("key")?;
            git.run(host, &["config", scope_option, "--add", "--", &key, &value])?;
        }
        Some(_) | None => {
            config::set(host, &state_args)?.apply(host)?;
        }
    }
    config_get(host, &args.clone().with("all", true))
}

fn config_get_regexp(host: &Host, args: &Args) -> FunctionResult {
    let (git, scope_option) = config::scope(host, args, "cwd")?;
    let key = args.required_text("key")?;
    let value_regex = args.non_empty_text("value_regex")?.unwrap_or(".*".into());
    let entries = config::query_entries(
        host,
        &git,
        &[scope_option, "--get-regexp", "--", &key, &value_regex],
    )?;

    let mut values = BTreeMap::<_, Vec<_>>::new();
    for (key, value) in entries.iter().filter_map(|entry| entry.split_once('\n')) {
        values.entry(key).or_default().push(value);
    }
    Ok(json!(values).into())
}

/// Implements `git.diff`. Git compares any two files if it runs outside a repository or gets a path
/// outside it, which permission for this function must not allow.
fn diff(host: &Host, args: &Args) -> FunctionResult {
    read(host, args, &["rev-parse", "--git-dir"])?;

    let allowed = "bwU stat numstat shortstat name-only name-status unified ignore-all-space \
                   ignore-space-change diff-filter";
    let is_cached = args.flag("cached", false)?;
    let mut words = allowed_options(args, allowed)?;
    words.extend(is_cached.then(|| "--cached".into()));
    words.extend(non_option_arg(args, "item1")?);
    words.extend(non_option_arg(args, "item2")?.filter(|_| !is_cached));
    words.push("--".into());
    words.extend(args.items("paths")?);

    let is_outside =
        |word: &&String| word.starts_with('/') || word.split('/').any(|part| part == "..");
    if let Some(path) = words.iter().find(is_outside) {
        return Err(ArgumentError(format!(
            "the path {path} could lead outside the repository; write it relative to cwd"
        ))
        .into());
    }

    let program = open(host, args)?.command(&["diff"]).args(words);
    let output_bytes_max = host.context.output_bytes_max;
    host.output(&Program { merges_output: true, output_bytes_max, ..program }).map(return_output)
}

/// Implements `git.fetch`, which returns the refs that git reports as new or updated.
fn fetch(host: &HostMut, args: &Args) -> FunctionResult {
    let git = open(host, args)?;
    let program = git
        .command(&["fetch"])
        .args(args.flag("force", false)?.then_some("--force"))
        .args(allowed_options(args, "fpt all force prune tags depth unshallow")?)
        .args(non_option_arg(args, "remote")?)
        .args(non_option_items(args, "refspecs")?);

    // A line is a flag, then `[new branch]` or `OLD..NEW`, then `REMOTE -> LOCAL`.
    let mut lists = BTreeMap::<_, Vec<_>>::new();
    let mut updated_branches = json!({});
    let output = run_merged(host, program)?;
    for (summary, _) in output.lines().filter_map(|line| line.split_once(" -> ")) {
        let Some((change, name)) = summary.trim().rsplit_once(' ') else { continue };
        match change.trim_start_matches(['*', 't', ' ']).trim_end() {
            "[new branch]" => lists.entry("new branches").or_default().push(name),
            "[new tag]" => lists.entry("new tags").or_default().push(name),
            "[tag update]" => lists.entry("updated tags").or_default().push(name),
            range => {
                // As in Salt, a forced update, which begins with `+`, is not reported.
                if let Some((old, new)) = range.split_once("..").filter(|_| !range.starts_with('+'))
                {
                    updated_branches[name] = json!({"old": old, "new": new});
                }
            }
        }
    }

    let mut changes = json!(lists);
    if updated_branches != json!({}) {
        changes["updated branches"] = updated_branches;
    }
    Ok(changes.into())
}

fn merge_base(host: &Host, args: &Args) -> FunctionResult {
    let mode = args.at_most_one(&["octopus", "independent", "is_ancestor", "fork_point"])?;
    let switches = [
        ("all", "--all"),
        ("octopus", "--octopus"),
        ("independent", "--independent"),
        ("is_ancestor", "--is-ancestor"),
    ];
    let mut program =
        command(host, args, &["merge-base"], "a all octopus")?.args(args.switches(&switches)?);
    if let Some(branch) = non_option_arg(args, "fork_point")? {
        program = program.arg("--fork-point").arg(branch);
    }

    let output = host.query(&program.args(non_option_items(args, "refs")?))?;
    if mode == Some("is_ancestor") && matches!(output.retcode, 0 | 1) {
        return Ok(json!(output.retcode == 0).into());
    }

    let output = output.checked()?;
    let mut bases = output.lines();
    Ok(if args.flag("all", false)? { Value::from_iter(bases) } else { json!(bases.next()) }.into())
}

fn merge_tree(host: &Host, args: &Args) -> FunctionResult {
    let first = non_option_arg(args, "ref1")?.unwrap_or_default();
    let second = non_option_arg(args, "ref2")?.unwrap_or_default();
    let base = match non_option_arg(args, "base")? {
        Some(base) => base,
        None => read(host, args, &["merge-base", &first, &second])?,
    };
    read(host, args, &["merge-tree", &base, &first, &second]).map(return_output)
}

fn remote_name(args: &Args) -> Result<String, ArgumentError> {
    Ok(non_option_arg(args, "remote")?.unwrap_or("origin".into()))
}

fn remote_get(host: &Host, args: &Args) -> FunctionResult {
    let name = remote_name(args)?;
    let urls = remotes(host, args)?.value.get(&name).cloned();
    urls.map(Into::into).ok_or_else(|| {
        FunctionError::Failed(format!(
            "The repository has no remote {name}; add it with git.remote_set"
        ))
    })
}

fn remote_set(host: &HostMut, args: &Args) -> FunctionResult {
    let git = open(host, args)?;
    let name = remote_name(args)?;
    let url = non_option_arg(args, "url")?.unwrap_or_default();
    let push_url = non_option_arg(args, "push_url")?;

    if remotes(host, args)?.value.get(&name).is_some() {
        git.run(host, &["remote", "rm", &name])?;
    }
    git.run(host, &["remote", "add", &name, &url])?;
    if let Some(push_url) = push_url {
        git.run(host, &["remote", "set-url", "--push", &name, &push_url])?;
    }
    remote_get(host, args)
}

/// Implements `git.tag`. As in Salt, only `message` decides whether the tag is annotated.
fn tag(host: &HostMut, args: &Args) -> FunctionResult {
    let mut options = allowed_options(args, "adf annotate delete force")?;
    options.retain(|option| option != "-a" && option != "--annotate");
    let deletes = options.iter().any(|option| option == "-d" || option == "--delete");

    let program = open(host, args)?
        .command(&["tag"])
        .args(args.text("message")?.map(|message| format!("--message={message}")))
        .args(options)
        .args(non_option_arg(args, "name")?)
        .args(non_option_arg(args, "ref")?.filter(|_| !deletes));
    run_merged(host, program).map(return_output)
}

fn worktree_add(host: &HostMut, args: &Args) -> FunctionResult {
    let path = absolute_path_arg(host, args, "worktree_path")?;
    let mut program = command(host, args, &["worktree", "add"], "q quiet no-checkout lock track")?;
    if args.at_most_one(&["branch", "detach"])? == Some("detach") {
        program = program.arg("--detach");
    } else {
        let default = path.rsplit('/').next().unwrap_or_default();
        program = program
            .arg(if args.flag("reset_branch", false)? { "-B" } else { "-b" })
            .arg(non_option_arg(args, "branch")?.unwrap_or(default.into()))
            .args(args.flag("force", false)?.then_some("--force"));
    }

    let program =
        program.path_arg("", host.path(&path), Access::ByName).args(non_option_arg(args, "ref")?);
    run_merged(host, program).map(return_output)
}
