//! Code that the client port, the peer port and the proxy share: listening, TLS, the connection limit and shutdown.

pub mod addresses;
pub mod authority_fixup;
pub mod http2;
pub mod limits;
pub mod listener;
mod serving;
mod sockets;
pub mod timeout;
pub mod tls;
pub mod unix;
mod writes;

pub use self::{
    serving::{ServeError, Serving, run},
    sockets::{bind_for, bind_peers},
};
