//! Attacks by other users of a master's machine. They must not gain root's permissions through a
//! symbolic link, see a join token, or take all connection slots of the master's Unix socket.

use crate::support::backup_steps::{master_command, save_backup};
use anyhow::{Context, ensure};
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tokio::net::UnixStream;

/// The id of an unprivileged user. The user does not need an account.
const USER: u32 = 64_321;

/// Starts one master in directories that every user may traverse. Skips the test unless it runs as
/// root.
async fn start_world_readable_master() -> anyhow::Result<RealCluster> {
    saltern_skip::unless_root();

    let test_cluster = RealCluster::start(1, 0).await?;
    let master = &test_cluster.cluster.fleet.masters[0];
    for path in [master.config(), master.socket()] {
        for dir in
            path.ancestors().skip(1).take_while(|dir| dir.starts_with(test_cluster.dir.path()))
        {
            std::fs::set_permissions(dir, Permissions::from_mode(0o755))?;
        }
    }

    std::fs::set_permissions(master.config(), Permissions::from_mode(0o644))?;
    Ok(test_cluster)
}

/// Links or copies a program or library into the test directory, and returns the new path. The
/// original may be in root's home directory, which other users cannot read.
fn make_accessible(test_cluster: &RealCluster, file: &Path) -> anyhow::Result<PathBuf> {
    let public = test_cluster.dir.path().join(file.file_name().context("a file")?);
    if std::fs::hard_link(file.canonicalize()?, &public).is_err() {
        std::fs::copy(file, &public)?;
    }
    Ok(public)
}

/// Runs `saltern-master` with `arguments` as root on the data directory `data`.
fn as_root(test_cluster: &RealCluster, data: &Path, arguments: &[&str]) -> anyhow::Result<Output> {
    let fleet = &test_cluster.cluster.fleet;
    let mut command = Command::new(&fleet.binaries().master);
    command.args(arguments).arg("-c").arg(fleet.masters[0].config()).arg("--data-dir").arg(data);
    Ok(command.env("LD_LIBRARY_PATH", test_cluster.dir.path()).output()?)
}

/// Checks that `saltern-master`, when started by root, drops to the owner of the data directory
/// before it works there. Otherwise that user could redirect root's writes with symbolic links.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_works_in_a_data_directory_with_the_permissions_of_its_owner() -> anyhow::Result<()> {
    let test_cluster = start_world_readable_master().await?;

    // The program runs again as the directory's owner, who must be able to load its libraries. Make
    // a library accessible if one of its parent directories lacks the execute bit for others.
    let libraries = describe_output(
        &Command::new("ldd").arg(&test_cluster.cluster.fleet.binaries().master).output()?,
    );
    for library in libraries.split_whitespace().filter(|word| word.starts_with('/')).map(Path::new)
    {
        if library
            .ancestors()
            .skip(1)
            .any(|dir| dir.metadata().is_ok_and(|metadata| metadata.mode() & 1 == 0))
        {
            make_accessible(&test_cluster, library)?;
        }
    }

    // Create a private directory of root, one that a link will attack, and the user's home.
    let dir = |name: &str, owner: u32, mode: u32| {
        let path = test_cluster.dir.path().join(name);
        std::fs::create_dir(&path)?;
        std::fs::set_permissions(&path, Permissions::from_mode(mode))?;
        chown(&path, Some(owner), Some(owner)).map(|()| path)
    };

    let safe = dir("private", 0, 0o700)?;
    let victim = dir("victim", 0, 0o755)?;
    let home = dir("home", USER, 0o700)?;
    let [archive, new_key] =
        ["archive", "root.key"].map(|name| safe.join(name).display().to_string());
    save_backup(&test_cluster, &[0], Path::new(&archive))?;

    // These are `--root-key <file> --passphrase-file <file>`.
    let key_arguments = test_cluster.cluster.fleet.root_key_arguments();
    let init = ["init", "--root-key", &new_key, &key_arguments[2], &key_arguments[3]];

    // The user makes the data directory a link to root's directory. Root must not write there.
    symlink(&victim, home.join("link"))?;
    lchown(home.join("link"), Some(USER), Some(USER))?;
    let refused = describe_output(&as_root(&test_cluster, &home.join("link"), &init)?);
    ensure!(refused.contains("Permission denied") && !Path::new(&new_key).exists(), "{refused}");

    // The commands work although only root can read the root key and the archive.
    for (name, arguments) in [
        ("bootstrapped", &init[..]),
        (
            "restored",
            &[
                "restore",
                &archive,
                &key_arguments[0],
                &key_arguments[1],
                &key_arguments[2],
                &key_arguments[3],
            ],
        ),
        ("restored", &["recover", "plan"]),
        ("practice", &["restore", &archive, "--practice"]),
    ] {
        let done = as_root(&test_cluster, &home.join(name), arguments)?;
        ensure!(done.status.success(), "{arguments:?}: {}", describe_output(&done));
    }

    // Everything in the user's home belongs to the user, and the root key belongs to root.
    let foreign =
        Command::new("find").arg(&home).args(["-not", "-uid", &USER.to_string()]).output()?;
    ensure!(foreign.status.success() && foreign.stdout.is_empty(), "{}", describe_output(&foreign));
    ensure!(std::fs::metadata(&new_key)?.uid() == 0, "the root key is not the master's");

    // The storage engine follows a link inside the data directory, but without root's permissions.
    symlink(&victim, home.join("bootstrapped/log"))?;
    let refused = as_root(&test_cluster, &home.join("bootstrapped"), &["recover", "plan"])?;
    ensure!(
        describe_output(&refused).contains("Permission denied"),
        "{}",
        describe_output(&refused)
    );
    ensure!(std::fs::read_dir(&victim)?.next().is_none(), "root wrote where a link led");

    // `--inputs-on-stdin` is meant for the program's own second run as the owner, so root must not
    // use it directly.
    let by_hand = describe_output(&as_root(&test_cluster, &home, &["--inputs-on-stdin", "check"])?);
    ensure!(by_hand.contains("cannot switch to the user that owns"), "{by_hand}");
    Ok(())
}

/// Checks that the connection limit of the master's Unix socket applies per user, and not per
/// process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_processes_of_one_user_have_one_share_of_the_socket() -> anyhow::Result<()> {
    let test_cluster = start_world_readable_master().await?;
    let cli = make_accessible(&test_cluster, &test_cluster.cluster.fleet.binaries().cli)?;
    let socket = test_cluster.cluster.fleet.masters[0].socket();
    let list_keys_as = |user| {
        Command::new(&cli).args(["key", "list"]).env("SALTERN_SERVER", &socket).uid(user).output()
    };

    // Take all of root's connection slots. Another process of root must then fail, while another
    // user still gets a reply. Repeat this, because a master closes idle connections and the
    // machine may be slow.
    let hog = async {
        loop {
            let mut connections = Vec::new();
            for _ in 0..600 {
                connections.extend(UnixStream::connect(&socket).await);
            }

            let other = describe_output(&list_keys_as(USER)?);
            if !list_keys_as(0)?.status.success() {
                return anyhow::Ok(other);
            }
        }
    };

    let other = tokio::time::timeout(SETTLE_TIMEOUT, hog)
        .await
        .context("the connection limit is not per user")??;
    ensure!(
        other.contains(&format!("uid {USER} is not allowed")),
        "the other user got no reply: {other}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_token_on_the_command_line_is_refused() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 0).await?;
    let token = test_cluster.cluster.join_token(1).await?;
    let data = test_cluster.dir.path().join("joiner");
    let refused = master_command(
        &test_cluster,
        0,
        &["join", &token, "--data-dir", &data.display().to_string()],
    )?;
    let output = describe_output(&refused);
    ensure!(
        refused.status.code() == Some(64) && output.contains("must not be passed as an argument"),
        "{output}"
    );
    ensure!(!output.contains(&token) && !data.exists(), "{output}");
    Ok(())
}
