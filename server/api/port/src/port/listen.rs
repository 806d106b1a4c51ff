//! Accepts clients on all client addresses: TCP with the port's TLS settings, TCP without TLS, and Unix sockets.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    time::Instant,
};

use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use holdfast_net::{
    ServeError, bind_for,
    listener::{self, Connection, Opened, VerifiedBy},
    tls::PortTls,
    unix::UnixSocket,
};
use holdfast_tls::{Certificate, Either};
use tokio::net::UnixStream;

use crate::context::ServiceContext;

/// The user and the group of the node may connect to its Unix sockets.
const SOCKET_MODE: u32 = 0o660;

/// The connection of a client.
pub(crate) type Accepted = Either<Opened, Connection<UnixStream>>;

/// Binds all client addresses. The three kinds (TLS, plain and Unix) get equal shares of `connections_max`, so that a
/// flood on one leaves the others open.
pub(crate) async fn for_clients(
    context: &ServiceContext,
    connections_max: usize,
) -> Result<BoxStream<'static, io::Result<Accepted>>, ServeError> {
    let node = &context.config.node;
    let mut ports = vec![
        (
            "node.client_addr",
            node.client_addrs(),
            context.tls.clients.clone(),
        ),
        (
            "node.plain_client_urls",
            node.plain_client_addrs(),
            PortTls::default(),
        ),
    ];
    ports.retain(|(_, addresses, _)| !addresses.is_empty());
    let kinds = ports.len() + usize::from(!node.client_sockets.is_empty());
    let share = connections_max.div_ceil(kinds);
    let mut all = Vec::new();
    for (field, addresses, tls) in ports {
        let mut sockets = Vec::new();
        for address in addresses {
            sockets.push(bind_for(node, field, address).await?);
        }
        let accepted = listener::accept(
            sockets,
            "clients",
            share,
            VerifiedBy::ByHandshake,
            tls,
            None,
        );
        all.push(accepted.map_ok(Either::Left).boxed());
    }
    let mut sockets = Vec::new();
    for path in &node.client_sockets {
        let bound = UnixSocket::bind(path, SOCKET_MODE);
        let path = path.clone();
        sockets.push(bound.map_err(|source| ServeError::Socket { path, source })?);
    }
    let accepted = listener::accept_unix(sockets, "clients", share);
    all.push(accepted.map(|it| Ok(Either::Right(it))).boxed());
    let metrics = context.metrics.clone();
    let record = move |mut accepted: Accepted| {
        let enter = |address| metrics.used_addresses.enter(address, Instant::now());
        match &mut accepted {
            Either::Left(tcp) => tcp.keep(tcp.local_address().and_then(enter)),
            Either::Right(unix) => unix.keep(unix.local_address().and_then(enter)),
        }
        accepted
    };
    Ok(stream::select_all(all).map_ok(record).boxed())
}

/// Returns the address of a client, and its certificate. A client on a Unix socket counts as one on loopback.
pub(crate) fn caller(connection: &Accepted) -> io::Result<(SocketAddr, Option<&Certificate>)> {
    match connection {
        Either::Left(opened) => Ok((opened.address()?, opened.certificate())),
        Either::Right(_) => Ok(((Ipv4Addr::LOCALHOST, 0).into(), None)),
    }
}
