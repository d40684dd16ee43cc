//! The reasons why an installation fails on a host.

use crate::dir::DataDirError;
use saltern_wire::MinionId;
use saltern_wire::stock::MinionKind;
use std::io;
use std::path::PathBuf;

/// The reason why the agent cannot be installed. The operator reads it beside the host's id.
#[derive(Debug, thiserror::Error)]
pub(super) enum InstallError {
    #[error("installing the agent needs root; log in as root, or set `sudo: true` in the roster")]
    NotRoot,

    #[error("cannot find the uploaded program: {0}; mount /proc on the host")]
    OwnProgram(io::Error),

    #[error("another installation is running on this host; repeat the command when it has ended")]
    Concurrent,

    #[error(
        "the host does not run systemd; pass --without-systemd to start the agent as a background \
         process, or use `saltern ssh attach`"
    )]
    NoSystemd,

    #[error(
        "{} is masked, or does not start {}; unmask, correct or delete that unit",
        unit.display(),
        program.display()
    )]
    ForeignUnit { unit: PathBuf, program: PathBuf },

    #[error(
        "the host is already the minion {found}; use that id in the roster, or remove the old id \
         from {}",
        place.display()
    )]
    OtherId { found: MinionId, place: PathBuf },

    #[error(
        "the host belongs to another cluster; to move it, remove `ca_fingerprint` and `master` \
         from the files in {}",
        .0.display()
    )]
    OtherCluster(PathBuf),

    #[error(
        "the files in {} set `{key}` to another value than the roster or --master; remove one of \
         the two",
        dir.display()
    )]
    Conflict { key: String, dir: PathBuf },

    #[error("the minion's configuration would be invalid: {0}")]
    Invalid(String),

    #[error(
        "process {pid} is using the minion's data directory {}; stop `saltern ssh attach` for \
         this host, or stop that process",
        path.display()
    )]
    Busy { pid: String, path: PathBuf },

    #[error("cannot write {}: {cause}; check that it is writable and has space", path.display())]
    Write { path: PathBuf, cause: io::Error },

    #[error("cannot start the agent: {0}")]
    Start(String),

    #[error("cannot stop the agent: {0}")]
    Stop(String),

    #[error(
        "the stock minion does not run as salt-minion.service, so it could not be stopped; start \
         it as that service"
    )]
    NoStockService,

    #[error("a file in /etc/saltern sets `shadow`, which an adoption controls; remove that key")]
    OwnShadow,

    #[error("jobs of the {0} minion are still running on this host; wait for them, or kill them")]
    JobsRunning(MinionKind),

    #[error(transparent)]
    SaltConfig(#[from] saltern_salt_config::ReadError),

    #[error(transparent)]
    DataDir(#[from] DataDirError),

    #[error(transparent)]
    Thread(#[from] tokio::task::JoinError),
}
