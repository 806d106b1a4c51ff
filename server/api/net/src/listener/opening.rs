//! Finds out what a new connection speaks, and does its TLS handshake.
//!
//! ```text
//!   first byte ─┬─ TLS ─▶ handshake ─▶ ALPN ─┬─▶ the detector
//!               └─ plain, if allowed ────────┴─▶ the server of the port
//! ```

use holdfast_detector::Doorway;
use holdfast_tls::{Certificate, Credentials, DETECTOR_PROTOCOL, Either, Stream, explain, rustls};
use tokio::net::TcpStream;

use super::{Admission, Connection, Opened};
use crate::tls::PortTls;

/// Returns the connection if it is for the server of the port.
pub(super) async fn open(
    mut place: Connection<()>,
    socket: TcpStream,
    tls: PortTls,
    detector: Option<Doorway>,
) -> Option<Opened> {
    let from = socket.peer_addr().ok()?.ip();
    let opening = Opening {
        admission: &place.admission,
        detector,
    };
    let unverified = place.unverified.as_mut()?;
    let sorted = tokio::select! {
        Ok(()) = &mut unverified.told_to_go => return None,
        () = &mut unverified.patience => return None,
        sorted = opening.sort(socket, &tls) => sorted,
    };
    match sorted {
        Ok(stream) => Some(place.with(stream?)),
        Err(why) => {
            let server = place.admission.0.limiter.name;
            tracing::warn!(server, %from, why, "a connection was refused");
            None
        }
    }
}

struct Opening<'a> {
    admission: &'a Admission,
    detector: Option<Doorway>,
}

impl Opening<'_> {
    /// `None` if the connection has ended, or belongs to the detector. An error is for the operator.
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
        let detector = detector.ok_or("it is from a node, and this is no peer port")?;
        let socket = socket.into_std().map_err(|error| error.to_string())?;
        detector.enter(socket, session);
        Ok(None)
    }
}
