//! The rows of `git.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "git.add",
        summary: "Stages a file.",
        parameters: parameters!("cwd, filename, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.branch",
        summary: "Makes or removes a branch.",
        parameters: parameters!("cwd, name=None, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.checkout",
        summary: "Checks out a branch, tag or commit.",
        parameters: parameters!("cwd, rev=None, force=False, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.clone",
        summary: "Clones a repository to cwd, or to name within cwd.",
        parameters: parameters!(
            "cwd, url, name=None, opts='', user=None, identity: any=None, https_user=None, \
             https_pass=None, saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.commit",
        summary: "Commits what is staged.",
        parameters: parameters!("cwd, message, opts='', user=None, filename=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.config_get",
        summary: "Returns the value of a key, or with all=True its values.",
        parameters: parameters!("key, cwd=None, user=None, global=False, all=False"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.config_set",
        summary: "Sets a key and returns its values. Keys can name commands: it needs the grant \
                  of cmd.run too.",
        parameters: parameters!(
            "key, value=None, multivar: any=None, cwd=None, user=None, global=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCode],
    },
    Entry {
        name: "git.config_unset",
        summary: "Removes a key.",
        parameters: parameters!(
            "key, value_regex=None, cwd=None, user=None, global=False, all=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.current_branch",
        summary: "Returns the branch that is checked out.",
        parameters: parameters!("cwd, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.describe",
        summary: "Names a commit by the nearest tag.",
        parameters: parameters!("cwd, rev='HEAD', user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.fetch",
        summary: "Fetches from a remote and returns what git said.",
        parameters: parameters!(
            "cwd, remote=None, force=False, refspecs=None, opts='', user=None, identity: any=None, \
             saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.init",
        summary: "Makes an empty repository.",
        parameters: parameters!("cwd, bare=False, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.is_worktree",
        summary: "Returns whether a directory is a linked worktree.",
        parameters: parameters!("cwd, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.list_branches",
        summary: "Returns the local branches, or the remote ones.",
        parameters: parameters!("cwd, remote=False, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.list_tags",
        summary: "Returns the tags.",
        parameters: parameters!("cwd, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.ls_remote",
        summary: "Returns the refs of a remote, or of a URL.",
        parameters: parameters!(
            "cwd=None, remote='origin', ref=None, opts='', user=None, identity: any=None, \
             https_user=None, https_pass=None, saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.merge",
        summary: "Merges a branch or commit.",
        parameters: parameters!("cwd, rev=None, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.pull",
        summary: "Fetches and merges the upstream branch.",
        parameters: parameters!("cwd, opts='', user=None, identity: any=None, saltenv='base'"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.push",
        summary: "Pushes to a remote.",
        parameters: parameters!(
            "cwd, remote=None, ref=None, opts='', user=None, identity: any=None, saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.remotes",
        summary: "Returns the URLs of the remotes, without passwords.",
        parameters: parameters!("cwd, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.reset",
        summary: "Resets the index, or with opts='--hard COMMIT' the files too.",
        parameters: parameters!("cwd, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.revision",
        summary: "Returns the commit that a name stands for.",
        parameters: parameters!("cwd, rev='HEAD', short=False, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.status",
        summary: "Returns the modified, deleted, new and untracked files.",
        parameters: parameters!("cwd, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.version",
        summary: "Returns the version of git.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
];
