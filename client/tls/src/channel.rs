//! gRPC channels through a [`Dialer`].

mod preface;

use holdfast_proto::{
    channel::connect_over,
    gathering::{Gathering, connect_lazy, tcp_connector},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tonic::{
    codegen::StdError,
    transport::{Channel, Endpoint, Uri},
};
use tower::{ServiceExt, service_fn, util::BoxService};

use self::preface::Prefaced;
use crate::{
    Either,
    dialer::{Dialer, failed},
    revocation::{Revocable, Revocation},
};

impl Dialer {
    /// Creates a gRPC channel that connects on first use. It batches small writes before they are encrypted.
    pub fn channel(&self, endpoint: &Endpoint) -> Channel {
        if !self.is_secure() {
            return connect_lazy(endpoint);
        }
        connect_over(endpoint, self.connector(endpoint))
    }

    /// Returns the service that opens the connections of a channel, for a caller that wraps them.
    pub fn connector(
        &self,
        endpoint: &Endpoint,
    ) -> BoxService<Uri, impl AsyncRead + AsyncWrite + Send + Unpin + use<>, StdError> {
        let (dialer, tcp) = (self.clone(), tcp_connector(endpoint));
        BoxService::new(service_fn(move |uri: Uri| {
            let (dialer, tcp) = (dialer.clone(), tcp.clone());
            async move {
                let socket = tcp.oneshot(uri.clone()).await?.into_inner();
                dialer.open(uri.host().unwrap_or_default(), socket).await
            }
        }))
    }

    /// Turns a socket that is connected to `host` into the connection of a channel.
    pub async fn open(
        &self,
        host: &str,
        socket: TcpStream,
    ) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>, StdError> {
        let stream = self.secure(host, socket).await?;
        let revocation = match &stream {
            Either::Left(_) => Revocation::default(),
            Either::Right(secure) => self.revocation(secure.get_ref().1),
        };
        let stream = match self {
            Self::ToHost(_) => Prefaced::now(stream).await.map_err(failed)?,
            // Between nodes, do not wait a round trip for a TLS refusal. The refusing node logs the reason.
            _ => Prefaced::later(stream),
        };
        Ok(Gathering::new(Revocable::new(stream, revocation)))
    }
}
