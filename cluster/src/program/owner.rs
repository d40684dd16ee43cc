//! Root does not work in a data directory of another user: the command is run anew as that user.
//!
//! Packages give the directory to the user that masters run as, while people found, join, restore
//! and mend masters as root. That user can put a link anywhere in the directory, and the storage
//! engine follows links.
//!
//! ```text
//!   root: opens the root key and the archive ─▶ a socket, as standard input ─▶ the same command line, as the directory's owner
//! ```
//!
//! **It refuses** to pass on the passphrase, root's groups, or variables that a master does not
//! read.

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

/// Beginnings of the variables that are passed on: the master's own, the loader's and systemd's.
const VARIABLES: [&str; 8] = [
    "SALTERN_MASTER_",
    "SALTERN_LOG",
    "RUST_",
    "LD_LIBRARY_PATH",
    "TZ",
    "NO_COLOR",
    "NOTIFY_SOCKET",
    "WATCHDOG_",
];

/// The user, other than root, that decides what is in a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    user: u32,
    group: u32,
}

/// What a command needs from outside the data directory, and perhaps only root may open.
#[derive(Debug, Default)]
pub struct Inputs {
    /// Of `init`, `restore` and `recover apply`.
    pub root_key: Option<RootKey>,
    /// Of `restore`.
    pub archive: Option<File>,
}

impl Owner {
    /// Whom this process has to become to work in `dir`, if it is root: the owner of a link on the
    /// way there, or else of the directory, or else of the one in which it will be made.
    pub fn of(dir: &Path) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }

        // Without a slash at its end, behind which a link would be followed.
        let dir = std::path::absolute(dir.components().as_path()).ok()?;
        let mut entries = dir.ancestors().filter_map(|path| path.symlink_metadata().ok());
        let link = entries.find(|entry| entry.is_symlink() && entry.uid() != 0);
        let deciding = link.or_else(|| dir.ancestors().find_map(|path| path.metadata().ok()))?;
        (deciding.uid() != 0).then(|| Self { user: deciding.uid(), group: deciding.gid() })
    }

    /// This process's command line, to be run as the owner.
    pub fn command(self, inputs: &Inputs) -> io::Result<Command> {
        let mut command = Command::new("/proc/self/exe");
        let passed = std::env::vars()
            .filter(|(name, _)| VARIABLES.iter().any(|start| name.starts_with(start)));
        command.arg0("saltern-master").uid(self.user).gid(self.group).env_clear().envs(passed);
        if inputs.root_key.is_some() || inputs.archive.is_some() {
            command.arg("--inputs-on-stdin").stdin(inputs.send()?);
        }

        command.args(std::env::args_os().skip(1));
        Ok(command)
    }
}

impl Inputs {
    /// Takes them from the socket that [`Owner::command`] made.
    pub fn receive(socket: impl AsFd) -> io::Result<Self> {
        let mut cluster = [0; 16];
        let mut key = Zeroizing::new([0; 32]);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut parts = [IoSliceMut::new(&mut cluster), IoSliceMut::new(key.as_mut_slice())];
        let received = recvmsg(socket, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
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

    /// A socket in which one datagram waits: cluster and key, or no bytes; beside them the
    /// archive's descriptor.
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
