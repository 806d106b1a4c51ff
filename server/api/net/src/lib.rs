//! Code that the client port and the peer port share: listening, TLS, the connection limit and shutdown.

pub mod http2;
pub mod limits;
pub mod listener;
mod serving;
pub mod tls;
mod writes;

pub use self::serving::{ServeError, Serving, bind, run};
