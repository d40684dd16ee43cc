//! Opens the API's TCP and Unix listeners. Each failure has a one-line message for the operator.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tokio::net::{TcpListener, TcpSocket, UnixListener, UnixStream};

/// The number of connections that the kernel queues until they are accepted. Operators are few, and
/// this leaves room for a burst of scripts.
const BACKLOG: u32 = 1024;

/// The reason why an API listener could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The TCP port is in use, or the address does not belong to this machine.
    #[error(
        "cannot listen on {address} for the API: {source}; change api_port or interface in the \
         master's configuration"
    )]
    Tcp {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// Another process is listening on the Unix socket.
    #[error(
        "the API socket {path} is in use by another process; stop that process, or change `socket` \
         in the master's configuration"
    )]
    SocketTaken {
        /// The path of the socket.
        path: PathBuf,
    },
    /// A file that is not a socket exists at the socket's path.
    #[error(
        "cannot create the API socket: {path} already exists and is not a socket; move the file, \
         or change `socket` in the master's configuration"
    )]
    NotASocket {
        /// The path of the socket.
        path: PathBuf,
    },
    /// The Unix socket could not be created.
    #[error(
        "cannot create the API socket {path}: {source}; check the permissions of its directory, or \
         change `socket` in the master's configuration"
    )]
    Socket {
        /// The path of the socket.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
}

/// Opens the TCP listener for the HTTPS API. Sets `SO_REUSEADDR`, so that the port can be bound
/// again right after a restart.
///
/// Fails with `Tcp` if the address is in use or not available.
pub fn bind_tcp(address: SocketAddr) -> Result<TcpListener, ListenError> {
    let to_error = |source| ListenError::Tcp { address, source };
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
        .map_err(to_error)?;
    socket.set_reuseaddr(true).map_err(to_error)?;
    socket.bind(address).map_err(to_error)?;
    socket.listen(BACKLOG).map_err(to_error)
}

/// Creates the API's Unix socket at `path`, replacing a socket file that a dead process left
/// behind. Any local user may connect. Access is decided from the peer credentials, so that an
/// unauthorised user gets an explanation.
///
/// Fails with `SocketTaken` if another process listens at `path`, with `NotASocket` if another kind
/// of file is there, and with `Socket` on any other I/O error.
pub async fn bind_unix(path: &Path) -> Result<UnixListener, ListenError> {
    let to_error = |source| ListenError::Socket { path: path.into(), source };
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir).map_err(to_error)?;
    }

    // Remove an existing socket file only if nothing accepts connections on it.
    match std::fs::symlink_metadata(path) {
        Ok(metadata) if !metadata.file_type().is_socket() => {
            return Err(ListenError::NotASocket { path: path.into() });
        }
        Ok(_) => match UnixStream::connect(path).await {
            Ok(_) => return Err(ListenError::SocketTaken { path: path.into() }),
            Err(error)
                if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound) =>
            {
                match std::fs::remove_file(path) {
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        return Err(to_error(error));
                    }
                    Ok(()) | Err(_) => {}
                }
            }
            Err(error) => return Err(to_error(error)),
        },
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(to_error(error)),
    }

    let listener = UnixListener::bind(path).map_err(to_error)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666)).map_err(to_error)?;
    Ok(listener)
}
