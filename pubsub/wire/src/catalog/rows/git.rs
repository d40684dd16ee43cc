//! The rows of `git.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "git.add",
        parameters: parameters!(
            "cwd, filename, opts='', git_opts='', user=None, password=None, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.archive",
        parameters: parameters!(
            "cwd, output, rev='HEAD', prefix=None, git_opts='', user=None, password=None, \
             ignore_retcode=False, output_encoding=None, format=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.branch",
        parameters: parameters!(
            "cwd, name=None, opts='', git_opts='', user=None, password=None, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.checkout",
        parameters: parameters!(
            "cwd, rev=None, force=False, opts='', git_opts='', user=None, password=None, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.clone",
        parameters: parameters!(
            "cwd, url, name=None, opts='', git_opts='', user=None, password=None, identity: \
             any=None, https_user=None, https_pass=None, ignore_retcode=False, saltenv='base', \
             output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.commit",
        parameters: parameters!(
            "cwd, message, opts='', git_opts='', user=None, password=None, filename=None, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.config_get",
        parameters: parameters!(
            "key, cwd=None, user=None, password=None, ignore_retcode=False, \
             output_encoding=None, global=False, all=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.config_get_regexp",
        parameters: parameters!(
            "key, value_regex=None, cwd=None, user=None, password=None, ignore_retcode=False, \
             output_encoding=None, global=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.config_set",
        parameters: parameters!(
            "key, value=None, multivar: any=None, cwd=None, user=None, password=None, \
             ignore_retcode=False, output_encoding=None, global=False, add=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCode],
    },
    Entry {
        name: "git.config_unset",
        parameters: parameters!(
            "key, value_regex=None, cwd=None, user=None, password=None, ignore_retcode=False, \
             output_encoding=None, global=False, all=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.current_branch",
        parameters: parameters!(
            "cwd, user=None, password=None, ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.describe",
        parameters: parameters!(
            "cwd, rev='HEAD', user=None, password=None, ignore_retcode=False, \
             output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.diff",
        parameters: parameters!(
            "cwd, item1=None, item2=None, opts='', git_opts='', user=None, password=None, \
             no_index=False, cached=False, paths: any=None, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.fetch",
        parameters: parameters!(
            "cwd, remote=None, force=False, refspecs: any=None, opts='', git_opts='', \
             user=None, password=None, identity: any=None, ignore_retcode=False, \
             saltenv='base', output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.init",
        parameters: parameters!(
            "cwd, bare=False, template=None, separate_git_dir=None, shared=None, opts='', \
             git_opts='', user=None, password=None, ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts"), Flag::RunsCodeIn("template")],
    },
    Entry {
        name: "git.is_worktree",
        parameters: parameters!("cwd, user=None, password=None, output_encoding=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.list_branches",
        parameters: parameters!(
            "cwd, remote=False, user=None, password=None, ignore_retcode=False, \
             output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.list_tags",
        parameters: parameters!(
            "cwd, user=None, password=None, ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.ls_remote",
        parameters: parameters!(
            "cwd=None, remote='origin', ref=None, opts='', git_opts='', user=None, \
             password=None, identity: any=None, https_user=None, https_pass=None, \
             ignore_retcode=False, output_encoding=None, saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.merge",
        parameters: parameters!(
            "cwd, rev=None, opts='', git_opts='', user=None, password=None, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.merge_base",
        parameters: parameters!(
            "cwd, refs: any=None, octopus=False, is_ancestor=False, independent=False, \
             fork_point=None, opts='', git_opts='', user=None, password=None, \
             ignore_retcode=False, output_encoding=None, all=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.merge_tree",
        parameters: parameters!(
            "cwd, ref1, ref2, base=None, user=None, password=None, ignore_retcode=False, \
             output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.pull",
        parameters: parameters!(
            "cwd, opts='', git_opts='', user=None, password=None, identity: any=None, \
             ignore_retcode=False, saltenv='base', output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.push",
        parameters: parameters!(
            "cwd, remote=None, ref=None, opts='', git_opts='', user=None, password=None, \
             identity: any=None, ignore_retcode=False, saltenv='base', output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.rebase",
        parameters: parameters!(
            "cwd, rev='master', opts='', git_opts='', user=None, password=None, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.remote_get",
        parameters: parameters!(
            "cwd, remote='origin', user=None, password=None, redact_auth=True, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.remote_set",
        parameters: parameters!(
            "cwd, url, remote='origin', user=None, password=None, https_user=None, \
             https_pass=None, push_url=None, push_https_user=None, push_https_pass=None, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.remotes",
        parameters: parameters!(
            "cwd, user=None, password=None, ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.reset",
        parameters: parameters!(
            "cwd, opts='', git_opts='', user=None, password=None, ignore_retcode=False, \
             output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.rev_parse",
        parameters: parameters!(
            "cwd, rev=None, opts='', git_opts='', user=None, password=None, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.revision",
        parameters: parameters!(
            "cwd, rev='HEAD', short=False, user=None, password=None, ignore_retcode=False, \
             output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.rm",
        parameters: parameters!(
            "cwd, filename, opts='', git_opts='', user=None, password=None, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.stash",
        parameters: parameters!(
            "cwd, action='save', opts='', git_opts='', user=None, password=None, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.status",
        parameters: parameters!(
            "cwd, user=None, password=None, ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.submodule",
        parameters: parameters!(
            "cwd, command, opts='', git_opts='', user=None, password=None, identity: any=None, \
             ignore_retcode=False, saltenv='base', output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.symbolic_ref",
        parameters: parameters!(
            "cwd, ref, value=None, opts='', git_opts='', user=None, password=None, \
             ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.tag",
        parameters: parameters!(
            "cwd, name, ref='HEAD', message=None, opts='', git_opts='', user=None, \
             password=None, ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.version",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.worktree_add",
        parameters: parameters!(
            "cwd, worktree_path, ref=None, reset_branch=False, force=False, detach=False, \
             opts='', git_opts='', user=None, password=None, ignore_retcode=False, \
             output_encoding=None, branch=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.worktree_prune",
        parameters: parameters!(
            "cwd, dry_run=False, verbose=True, expire=None, opts='', git_opts='', user=None, \
             password=None, ignore_retcode=False, output_encoding=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("git_opts")],
    },
    Entry {
        name: "git.worktree_rm",
        parameters: parameters!("cwd, user=None, output_encoding=None"),
        runner: Runner::Module,
        flags: &[],
    },
];
