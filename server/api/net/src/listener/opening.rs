//! Detects the protocol of a new connection, and performs its TLS handshake.
//!
//! ```text
//!   first byte ─┬─ TLS ─▶ handshake ─▶ ALPN ─┬─▶ the detector
//!               └─ plain, if allowed ────────┴─▶ the server of the port
//! ```

use holdfast_detector::ConnectionSender;
use holdfast_tls::{Certificate, Credentials, DETECTOR_PROTOCOL, Either, Stream, explain, rustls};
use tokio::net::TcpStream;

use super::{Admission, Connection, Opened};
use crate::tls::PortTls;

/// Detects the protocol and performs the TLS handshake. Returns the connection if it is for the port's server.
pub(super) async fn open(
    mut slot: Connection<()>,
    socket: TcpStream,
    tls: PortTls,
    detector: Option<ConnectionSender>,
) -> Option<Opened> {
    let from = socket.peer_addr().ok()?.ip();
    let opening = Opening {
        admission: &slot.admission,
        detector,
    };
    let unverified = slot.unverified.as_mut()?;
    let sorted = tokio::select! {
        Ok(()) = &mut unverified.eviction => return None,
        () = &mut unverified.timeout => return None,
        sorted = opening.sort(socket, &tls) => sorted,
    };
    match sorted {
        Ok(stream) => Some(slot.with(stream?)),
        Err(why) => {
            let server = slot.admission.0.limiter.name;
            tracing::warn!(server, %from, why, "a connection was refused");
            None
        }
    }
}

struct Opening<'a> {
    admission: &'a Admission,
    detector: Option<ConnectionSender>,
}

impl Opening<'_> {
    /// Routes a connection by its first byte. Returns `None` if it has closed or belongs to the failure detector. An
    /// error is a message for the log.
    async fn sort(&self, socket: TcpStream, tls: &PortTls) -> Result<Option<Stream>, String> {
        let mut first = [0];
        if !matches!(socket.peek(&mut first).await, Ok(1)) {
            return Ok(None);
        }
        match (first[0], &tls.credentials) {
            (holdfast_tls::FIRST_BYTE, Some(credentials)) => {
                self.secure(socket, credentials, tls).await
            }
            (holdfast_tls::FIRST_BYTE, None) => {
                Err("it speaks TLS, and this port has no certificate".to_owned())
            }
            _ if tls.is_required() => Err("it speaks plain text to a TLS port".to_owned()),
            (holdfast_detector::FIRST_BYTE, _) => self.give_to_detector(socket, None),
            _ => Ok(Some(Either::Left(socket))),
        }
    }

    async fn secure(
        &self,
        socket: TcpStream,
        credentials: &Credentials,
        tls: &PortTls,
    ) -> Result<Option<Stream>, String> {
        let stream = match credentials.accept(socket).await {
            Ok(stream) => stream,
            Err(error) => return explain(&error).map_or(Ok(None), Err),
        };
        let session = stream.get_ref().1;
        let certificate = Certificate::of_peer(session);
        let is_peer_port = self.detector.is_some();
        if is_peer_port {
            tls.check_peer(certificate.as_ref().ok_or("its certificate is damaged")?)?;
        }
        if let Some(certificate) = certificate {
            self.admission.0.certificate.get_or_init(|| certificate);
        }
        if session.alpn_protocol() == Some(DETECTOR_PROTOCOL) {
            let (socket, session) = stream.into_inner();
            return self.give_to_detector(socket, Some(session.into()));
        }
        Ok(Some(Either::Right(Box::new(stream.into()))))
    }

    fn give_to_detector(
        &self,
        socket: TcpStream,
        session: Option<rustls::Connection>,
    ) -> Result<Option<Stream>, String> {
        let detector = self.detector.as_ref();
        let detector = detector.ok_or("it comes from a node, but this is not a peer port")?;
        let socket = socket.into_std().map_err(|error| error.to_string())?;
        detector.enter(socket, session);
        Ok(None)
    }
}
