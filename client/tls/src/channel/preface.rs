//! Waits until the server has accepted a connection, before any request is sent on it.
//!
//! With TLS 1.3, a client finishes its handshake before the server has seen its certificate. A refusal would arrive in
//! the middle of the first request, where HTTP/2 reports only a closed connection. So the client sends the HTTP/2
//! connection preface early, and waits for the first response.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

use crate::{Either, Stream};

/// The HTTP/2 connection preface (RFC 9113, 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The longest wait for a response to the preface, since a server may wait for more data. Then the connection counts as
/// accepted.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// A connection that may have sent the HTTP/2 preface early. If so, it discards the copy that the HTTP/2 library
/// writes.
pub(crate) struct Prefaced {
    stream: Stream,
    to_drop: usize,
}

impl Prefaced {
    /// Wraps a stream without sending the HTTP/2 preface. The HTTP/2 library sends it later.
    pub(crate) fn later(stream: Stream) -> Self {
        Self { stream, to_drop: 0 }
    }

    /// Sends the HTTP/2 preface at once. Fails if the server responds with a TLS alert.
    pub(crate) async fn now(mut stream: Stream) -> io::Result<Self> {
        stream.write_all(PREFACE).await?;
        stream.flush().await?;
        if let Either::Right(tls) = &mut stream
            && let Ok(answer) = tokio::time::timeout(ANSWER_MAX, tls.fill_buf()).await
        {
            answer?;
        }
        let to_drop = PREFACE.len();
        Ok(Self { stream, to_drop })
    }
}

impl AsyncRead for Prefaced {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Prefaced {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.to_drop == 0 {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        }
        let dropped = self.to_drop.min(bufs.iter().map(|buf| buf.len()).sum());
        self.to_drop -= dropped;
        Poll::Ready(Ok(dropped))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
