//! TLS on a socket that never blocks, and the node's rules for it.

use std::{
    fmt,
    io::{self, Read, Write},
};

use holdfast_tls::{Certificate, Dialer, rustls::Connection};
use mio::net::TcpStream;

use crate::NodeId;

/// How this node and its peers prove who they are.
pub trait PeerTrust: fmt::Debug + Send + Sync {
    /// How to connect to a peer at this URL.
    fn dialer(&self, peer: NodeId, url: &str) -> Dialer;
    /// Whether a certificate of a trusted CA is that of this peer.
    fn is_of(&self, certificate: &Certificate, peer: NodeId) -> bool;
    /// Whether this session may speak for the peer. A copy of a running node must not.
    fn may_speak_for(&self, _session: u64, _peer: NodeId) -> bool {
        true
    }
}

/// Like a read of the socket.
pub(super) fn read(
    session: &mut Connection,
    stream: &mut TcpStream,
    bytes: &mut [u8],
) -> io::Result<usize> {
    loop {
        match session.reader().read(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            read => return read,
        }
        if receive(session, stream)? == 0 {
            return Ok(0);
        }
    }
}

/// Like a write to the socket. It takes no bytes while earlier ones wait, so old messages do not pile up.
pub(super) fn write(
    session: &mut Connection,
    stream: &mut TcpStream,
    bytes: &[u8],
) -> io::Result<usize> {
    flush(session, stream)?;
    session.writer().write(bytes)
}

/// Sends what is encrypted. Fails with `WouldBlock` if the socket is full.
pub(super) fn flush(session: &mut Connection, stream: &mut TcpStream) -> io::Result<()> {
    while session.wants_write() {
        session.write_tls(stream)?;
    }
    Ok(())
}

/// Takes the handshake as far as it goes. Fails with `WouldBlock` until it is done.
pub(super) fn shake_hands(session: &mut Connection, stream: &mut TcpStream) -> io::Result<()> {
    while session.is_handshaking() {
        flush(session, stream)?;
        if receive(session, stream)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

fn receive(session: &mut Connection, stream: &mut TcpStream) -> io::Result<usize> {
    let bytes = session.read_tls(stream)?;
    session.process_new_packets().map_err(io::Error::other)?;
    Ok(bytes)
}
