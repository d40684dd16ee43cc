//! Keeps root from working in another user's data directory, by running the command again as that
//! user.
//!
//! The packages give the data directory to the user that the master runs as, but operators
//! bootstrap, join, restore and repair masters as root. That user could place a symbolic link
//! anywhere in the directory, and the storage engine would follow it with root's privileges.
//!
//! Root first opens the root key and the archive, if the command needs them. It then starts the
//! same command line as the directory's owner, and passes both over a socket on standard input.
//!
//! The new process does not get the passphrase, root's groups, or any environment variable that a
//! master does not read.

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use saltern_consensus::ca::root_key::RootKey;
use saltern_wire::ClusterId;
use saltern_wire::crypto::threshold::Share;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use zeroize::Zeroizing;

/// The prefixes of the environment variables that are kept when root runs a command again as the
/// data directory's owner: those of the master, the dynamic loader and systemd.
const INHERITED_VARIABLE_PREFIXES: [&str; 8] = [
    "SALTERN_MASTER_",
    "SALTERN_LOG",
    "RUST_",
    "LD_LIBRARY_PATH",
    "TZ",
    "NO_COLOR",
    "NOTIFY_SOCKET",
    "WATCHDOG_",
];

/// A user other than root who controls the contents of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    user: u32,
    group: u32,
}

/// The files that a command needs from outside the data directory. They may be readable only by
/// root, so they are opened before the command drops its privileges.
#[derive(Debug, Default)]
pub struct CommandInputs {
    /// The root key, for `init`, `restore` and `recover apply`.
    pub root_key: Option<RootKey>,
    /// The backup archive, for `restore`.
    pub archive: Option<File>,
}

impl Owner {
    /// Returns the user that root has to switch to in order to work in `dir`. Returns `None` if
    /// this process is not root, or if root controls the directory.
    ///
    /// If the path has a symbolic link that root does not own, this is the link's owner. Otherwise
    /// it is the owner of `dir`, or of its nearest existing ancestor.
    pub fn of(dir: &Path) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }

        // Remove a trailing slash, which would make `symlink_metadata` follow a link.
        let dir = std::path::absolute(dir.components().as_path()).ok()?;
        let mut entries = dir.ancestors().filter_map(|path| path.symlink_metadata().ok());
        let link = entries.find(|entry| entry.is_symlink() && entry.uid() != 0);
        let deciding = link.or_else(|| dir.ancestors().find_map(|path| path.metadata().ok()))?;
        (deciding.uid() != 0).then(|| Self { user: deciding.uid(), group: deciding.gid() })
    }

    /// Builds a command that repeats this process's command line as the data directory's owner, and
    /// passes it the root key and the backup archive in `inputs`.
    ///
    /// Fails if the inputs cannot be sent over a socket.
    pub fn command(self, inputs: &CommandInputs) -> io::Result<Command> {
        let mut command = Command::new("/proc/self/exe");
        let passed = std::env::vars().filter(|(name, _)| {
            INHERITED_VARIABLE_PREFIXES.iter().any(|start| name.starts_with(start))
        });
        command.arg0("saltern-master").uid(self.user).gid(self.group).env_clear().envs(passed);
        if inputs.root_key.is_some() || inputs.archive.is_some() {
            command.arg("--inputs-on-stdin").stdin(inputs.send()?);
        }

        command.args(std::env::args_os().skip(1));
        Ok(command)
    }
}

impl CommandInputs {
    /// Receives the inputs from the socket that [`Owner::command`] has created.
    ///
    /// Fails if `socket` cannot be read or the root key is invalid.
    pub fn receive(socket: impl AsFd) -> io::Result<Self> {
        let mut cluster = [0; 16];
        let mut key = Zeroizing::new([0; 32]);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut parts = [IoSliceMut::new(&mut cluster), IoSliceMut::new(key.as_mut_slice())];
        let received = recvmsg(socket, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;

        // The datagram's bytes are the root key, and the archive is an attached file descriptor.
        let mut inputs = Self::default();
        if received.bytes > 0 {
            let key = Share::from_bytes(&key).map_err(io::Error::other)?;
            inputs.root_key = Some(RootKey { cluster: ClusterId::from_bytes(cluster), key });
        }
        if let Some(RecvAncillaryMessage::ScmRights(mut files)) = control.drain().next() {
            inputs.archive = files.next().map(File::from);
        }

        Ok(inputs)
    }

    /// Returns a socket on which one datagram with these inputs is waiting.
    ///
    /// The datagram holds the cluster id and the root key, or no bytes if there is no key. The
    /// archive is attached as a file descriptor.
    fn send(&self) -> io::Result<OwnedFd> {
        let (sender, receiver) = UnixDatagram::pair()?;
        let bytes = |root: &RootKey| {
            [&root.cluster.as_bytes()[..], root.key.to_bytes().as_slice()].concat()
        };
        let bytes = Zeroizing::new(self.root_key.as_ref().map(bytes).unwrap_or_default());
        let archive = self.archive.as_ref().map(File::as_fd);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(archive.as_slice()));
        sendmsg(sender, &[IoSlice::new(&bytes)], &mut control, SendFlags::empty())?;
        Ok(receiver.into())
    }
}
