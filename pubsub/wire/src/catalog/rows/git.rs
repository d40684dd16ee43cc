//! The rows of `git.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "git.add",
        parameters: parameters!("cwd, filename, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.branch",
        parameters: parameters!("cwd, name=None, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.checkout",
        parameters: parameters!("cwd, rev=None, force=False, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.clone",
        parameters: parameters!(
            "cwd, url, name=None, opts='', user=None, identity: any=None, https_user=None, \
             https_pass=None, saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.commit",
        parameters: parameters!("cwd, message, opts='', user=None, filename=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.config_get",
        parameters: parameters!("key, cwd=None, user=None, global=False, all=False"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.config_set",
        parameters: parameters!(
            "key, value=None, multivar: any=None, cwd=None, user=None, global=False"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCode],
    },
    Entry {
        name: "git.config_unset",
        parameters: parameters!(
            "key, value_regex=None, cwd=None, user=None, global=False, all=False"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.current_branch",
        parameters: parameters!("cwd, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.describe",
        parameters: parameters!("cwd, rev='HEAD', user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.fetch",
        parameters: parameters!(
            "cwd, remote=None, force=False, refspecs=None, opts='', user=None, identity: any=None, \
             saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.init",
        parameters: parameters!("cwd, bare=False, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.is_worktree",
        parameters: parameters!("cwd, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.list_branches",
        parameters: parameters!("cwd, remote=False, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.list_tags",
        parameters: parameters!("cwd, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.ls_remote",
        parameters: parameters!(
            "cwd=None, remote='origin', ref=None, opts='', user=None, identity: any=None, \
             https_user=None, https_pass=None, saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.merge",
        parameters: parameters!("cwd, rev=None, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.pull",
        parameters: parameters!("cwd, opts='', user=None, identity: any=None, saltenv='base'"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.push",
        parameters: parameters!(
            "cwd, remote=None, ref=None, opts='', user=None, identity: any=None, saltenv='base'"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.remotes",
        parameters: parameters!("cwd, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.reset",
        parameters: parameters!("cwd, opts='', user=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "git.revision",
        parameters: parameters!("cwd, rev='HEAD', short=False, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.status",
        parameters: parameters!("cwd, user=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "git.version",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
];
