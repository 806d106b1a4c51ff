//! A client's socket: counts its bytes, and fails when the client stops reading.
//!
//! HTTP/1 has no pings. Without this timeout, a client that never reads would keep its response in memory for ever.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use holdfast_api_requests::metrics::Traffic;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Sleep,
};

/// A client socket that counts its traffic, and fails a write that stalls for `stall_max`.
pub(crate) struct ClientSocket<S> {
    inner: S,
    traffic: Traffic,
    stall_max: Duration,
    /// The timeout that runs while a write is blocked.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl<S> ClientSocket<S> {
    pub(crate) fn new(inner: S, traffic: Traffic, stall_max: Duration) -> Self {
        Self {
            inner,
            traffic,
            stall_max,
            stalled: None,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        ready!(Pin::new(&mut this.inner).poll_read(cx, buf))?;
        let bytes = buf.filled().len() - before;
        this.traffic.received.inc_by(bytes as u64);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> ClientSocket<S> {
    fn write_with(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(bytes) = write(Pin::new(&mut self.inner), cx)? {
            self.stalled = None;
            self.traffic.sent.inc_by(bytes as u64);
            return Poll::Ready(Ok(bytes));
        }
        self.poll_stalled(cx)
    }

    fn poll_stalled<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        let timer = || Box::pin(tokio::time::sleep(self.stall_max));
        ready!(self.stalled.get_or_insert_with(timer).as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientSocket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut()
            .write_with(cx, |inner, cx| inner.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut()
            .write_with(cx, |inner, cx| inner.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // TLS buffers the last bytes of a response, so a client that stops reading blocks the flush instead of the
        // write.
        match Pin::new(&mut this.inner).poll_flush(cx) {
            Poll::Pending => this.poll_stalled(cx),
            flushed => flushed,
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;
    use holdfast_api_requests::metrics::Metrics;

    #[tokio::test]
    async fn bytes_are_counted_and_a_client_that_stops_reading_is_dropped() {
        let traffic = Metrics::default().traffic;
        let (near, mut far) = duplex(100);
        let mut socket = ClientSocket::new(near, traffic.clone(), Duration::from_millis(50));
        far.write_all(b"abc").await.unwrap();
        socket.read_exact(&mut [0; 3]).await.unwrap();
        let error = socket.write_all(&[0; 101]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!((traffic.received.get(), traffic.sent.get()), (3, 100));
    }
}
