//! The rows of `git.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "git.add",
        parameters: parameters!(
            "cwd @path, filename @text stock:path, opts='' @text stock:none, git_opts='', \
             user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.archive",
        parameters: parameters!(
            "cwd @path, output @path, rev='HEAD' @path, prefix=None @path, git_opts='', \
             user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word, format=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.branch",
        parameters: parameters!(
            "cwd @path, name=None @path, opts='' @text stock:none, git_opts='', user=None @word, \
             password=None @text, ignore_retcode=False @flag, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.checkout",
        parameters: parameters!(
            "cwd @path, rev=None @path, force=False @flag, opts='' @text stock:none, git_opts='', \
             user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.clone",
        parameters: parameters!(
            "cwd @path, url @path, name=None @path, opts='' @text stock:none, git_opts='', \
             user=None @word, password=None @text, identity: any=None @path, \
             https_user=None @text, https_pass=None @text, ignore_retcode=False @flag, \
             saltenv='base' @path, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.commit",
        parameters: parameters!(
            "cwd @path, message @text, opts='' @text stock:none, git_opts='', user=None @word, \
             password=None @text, filename=None @text stock:path, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.config_get",
        parameters: parameters!(
            "key @path, cwd=None @path, user=None @word, password=None @text, \
             ignore_retcode=False @flag, output_encoding=None @word, global=False @flag, \
             all=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.config_get_regexp",
        parameters: parameters!(
            "key @path, value_regex=None @text stock:path, cwd=None @path, user=None @word, \
             password=None @text, ignore_retcode=False @flag, output_encoding=None @word, \
             global=False @flag"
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
        flags: &[],
    },
    Entry {
        name: "git.config_unset",
        parameters: parameters!(
            "key @path, value_regex=None @text stock:path, cwd=None @path, user=None @word, \
             password=None @text, ignore_retcode=False @flag, output_encoding=None @word, \
             global=False @flag, all=False @flag"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.current_branch",
        parameters: parameters!(
            "cwd @path, user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.describe",
        parameters: parameters!(
            "cwd @path, rev='HEAD' @path, user=None @word, password=None @text, \
             ignore_retcode=False @flag, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.diff",
        parameters: parameters!(
            "cwd @path, item1=None @path stock:none, item2=None @path stock:none, \
             opts='' @text stock:none, git_opts='', user=None @word, password=None @text, \
             no_index=False, cached=False @flag, paths: any=None @path stock:none, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.fetch",
        parameters: parameters!(
            "cwd @path, remote=None @path, force=False @flag, refspecs: any=None @path, \
             opts='' @text stock:none, git_opts='', user=None @word, password=None @text, \
             identity: any=None @path, ignore_retcode=False @flag, saltenv='base' @path, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.init",
        parameters: parameters!(
            "cwd @path, bare=False @flag, template=None, separate_git_dir=None @path, \
             shared=None @word, opts='' @text stock:none, git_opts='', user=None @word, \
             password=None @text, ignore_retcode=False @flag, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.is_worktree",
        parameters: parameters!(
            "cwd @path, user=None @word, password=None @text, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.list_branches",
        parameters: parameters!(
            "cwd @path, remote=False @flag, user=None @word, password=None @text, \
             ignore_retcode=False @flag, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.list_tags",
        parameters: parameters!(
            "cwd @path, user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.ls_remote",
        parameters: parameters!(
            "cwd=None @path, remote='origin' @path, ref=None @path, opts='' @text stock:none, \
             git_opts='', user=None @word, password=None @text, identity: any=None @path, \
             https_user=None @text, https_pass=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word, saltenv='base' @path"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.merge",
        parameters: parameters!(
            "cwd @path, rev=None @path, opts='' @text stock:none, git_opts='', user=None @word, \
             password=None @text, identity: any=None, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.merge_base",
        parameters: parameters!(
            "cwd @path, refs: any=None @path, octopus=False @flag, is_ancestor=False @flag, \
             independent=False @flag, fork_point=None @path, opts='' @text stock:none, \
             git_opts='', user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word, all=False @flag"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.merge_tree",
        parameters: parameters!(
            "cwd @path, ref1 @path, ref2 @path, base=None @path, user=None @word, \
             password=None @text, ignore_retcode=False @flag, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.pull",
        parameters: parameters!(
            "cwd @path, opts='' @text stock:none, git_opts='', user=None @word, \
             password=None @text, identity: any=None @path, ignore_retcode=False @flag, \
             saltenv='base' @path, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.push",
        parameters: parameters!(
            "cwd @path, remote=None @path, ref=None @path, opts='' @text stock:none, git_opts='', \
             user=None @word, password=None @text, identity: any=None @path, \
             ignore_retcode=False @flag, saltenv='base' @path, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.rebase",
        parameters: parameters!(
            "cwd @path, rev='master' @path, opts='' @text stock:none, git_opts='', \
             user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.remote_get",
        parameters: parameters!(
            "cwd @path, remote='origin' @path, user=None @word, password=None @text, \
             redact_auth=True, ignore_retcode=False @flag, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.remote_set",
        parameters: parameters!(
            "cwd @path, url @path, remote='origin' @path, user=None @word, password=None @text, \
             https_user=None @text, https_pass=None @text, push_url=None @path, \
             push_https_user=None @text, push_https_pass=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.remotes",
        parameters: parameters!(
            "cwd @path, user=None @word, password=None @text, redact_auth=True, \
             ignore_retcode=False @flag, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.reset",
        parameters: parameters!(
            "cwd @path, opts='' @text stock:none, git_opts='', user=None @word, \
             password=None @text, identity: any=None, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.rev_parse",
        parameters: parameters!(
            "cwd @path, rev=None @path, opts='' @text stock:none, git_opts='', user=None @word, \
             password=None @text, ignore_retcode=False @flag, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.revision",
        parameters: parameters!(
            "cwd @path, rev='HEAD' @path, short=False @flag, user=None @word, password=None @text, \
             ignore_retcode=False @flag, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.rm",
        parameters: parameters!(
            "cwd @path, filename @text stock:path, opts='' @text stock:none, git_opts='', \
             user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.stash",
        parameters: parameters!(
            "cwd @path, action='save' @word, opts='' @text stock:none, git_opts='', \
             user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.status",
        parameters: parameters!(
            "cwd @path, user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.submodule",
        parameters: parameters!(
            "cwd @path, command @word stock:none, opts='' @text stock:none, git_opts='', \
             user=None @word, password=None @text, identity: any=None @path, \
             ignore_retcode=False @flag, saltenv='base' @path, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.symbolic_ref",
        parameters: parameters!(
            "cwd @path, ref @path, value=None @path, opts='' @text stock:none, git_opts='', \
             user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.tag",
        parameters: parameters!(
            "cwd @path, name @path, ref='HEAD' @path, message=None @text, \
             opts='' @text stock:none, git_opts='', user=None @word, password=None @text, \
             ignore_retcode=False @flag, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.version",
        parameters: parameters!("versioninfo=False @flag"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly, Flag::ForLimitedCallers],
    },
    Entry {
        name: "git.worktree_add",
        parameters: parameters!(
            "cwd @path, worktree_path @path, ref=None @path, reset_branch=False @flag, \
             force=False @flag, detach=False @flag, opts='' @text stock:none, git_opts='', \
             user=None @word, password=None @text, ignore_retcode=False @flag, \
             output_encoding=None @word, branch=None @path"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.worktree_prune",
        parameters: parameters!(
            "cwd @path, dry_run=False @flag, verbose=True @flag, expire=None @text stock:path, \
             opts='' @text stock:none, git_opts='', user=None @word, password=None @text, \
             ignore_retcode=False @flag, output_encoding=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.worktree_rm",
        parameters: parameters!("cwd @path, user=None @word, output_encoding=None @word"),
        runner: Runner::Module,
        flags: &[],
    },
];
