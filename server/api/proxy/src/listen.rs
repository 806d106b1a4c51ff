//! Accepts the connections of applications, on a TCP port or a Unix socket.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use holdfast_net::{
    listener::{self, Opened, VerifiedBy},
    tls::PortTls,
};
use holdfast_tls::{Credentials, Either};
use tokio::net::{TcpListener, UnixListener, UnixStream};

use crate::{limits, settings::Address};

pub(crate) type Socket = Either<Opened, UnixStream>;

/// An address that is bound. Dropping it closes the port, or removes the socket's file.
pub(crate) struct Listener {
    /// The address, with the port that the system chose if it was 0.
    pub(crate) address: Address,
    pub(crate) sockets: BoxStream<'static, io::Result<Socket>>,
    _file: Option<SocketFile>,
}

/// The file of a Unix socket, and its inode.
struct SocketFile(PathBuf, u64);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Another proxy may have put its own socket there.
        if fs::symlink_metadata(&self.0).is_ok_and(|file| file.ino() == self.1) {
            let _ = fs::remove_file(&self.0);
        }
    }
}

impl Listener {
    pub(crate) fn bind(
        address: &Address,
        socket_mode: u32,
        credentials: Option<Arc<Credentials>>,
    ) -> io::Result<Self> {
        let address = match address {
            Address::Tcp(address) => address,
            Address::Unix(path) => return Self::bind_unix(path, socket_mode),
        };
        let socket = std::net::TcpListener::bind(address)?;
        socket.set_nonblocking(true)?;
        let tls = PortTls {
            credentials,
            ..PortTls::default()
        };
        let address = Address::Tcp(socket.local_addr()?);
        let (sockets, max) = (
            vec![TcpListener::from_std(socket)?],
            limits::CONNECTIONS_MAX,
        );
        let opened = listener::accept(sockets, "proxy", max, VerifiedBy::ByHandshake, tls, None);
        Ok(Self {
            address,
            sockets: opened.map(|opened| opened.map(Either::Left)).boxed(),
            _file: None,
        })
    }

    fn bind_unix(path: &Path, mode: u32) -> io::Result<Self> {
        if is_stale(path) {
            fs::remove_file(path)?;
        }
        if fs::symlink_metadata(path).is_ok_and(|file| !file.file_type().is_socket()) {
            let why = "the file exists and is not a socket";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        let socket = UnixListener::bind(path)?;
        let file = SocketFile(path.to_owned(), fs::symlink_metadata(path)?.ino());
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        let sockets = stream::unfold(socket, async |socket| {
            let accepted = socket.accept().await;
            if accepted.is_err() {
                tokio::time::sleep(limits::ACCEPT_PAUSE).await;
            }
            Some((accepted.map(|(stream, _)| Either::Right(stream)), socket))
        });
        Ok(Self {
            address: Address::Unix(std::path::absolute(path)?),
            sockets: sockets.boxed(),
            _file: Some(file),
        })
    }
}

/// Returns whether `path` is a socket on which no process listens. A proxy that is killed leaves one behind.
fn is_stale(path: &Path) -> bool {
    let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket())
        && std::os::unix::net::UnixStream::connect(path).is_err_and(is_refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_stale_socket_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        fs::write(&path, "data").unwrap();
        assert!(Listener::bind_unix(&path, 0o660).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"data");
        fs::remove_file(&path).unwrap();

        let other = UnixListener::bind(&path).unwrap();
        assert!(Listener::bind_unix(&path, 0o660).is_err());
        drop(other);
        let listener = Listener::bind_unix(&path, 0o660).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o660);
        drop(listener);
        assert!(!path.exists());
    }
}
