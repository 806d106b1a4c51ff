//! Ends a connection when the certificate of its other side is revoked, or its CA is no longer trusted.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::oneshot,
};

/// Tells one connection whether the certificate of its other side has been revoked. The default value never reports a
/// revocation.
#[derive(Debug, Default)]
pub struct Revocation {
    /// Receive the notices from the revocation lists and from the CAs. Each is `None` once its channel has delivered
    /// the notice or was closed.
    notices: [Option<oneshot::Receiver<()>>; 2],
    is_revoked: bool,
}

impl Revocation {
    pub(crate) fn on(notices: [Option<oneshot::Receiver<()>>; 2]) -> Self {
        Self {
            notices,
            is_revoked: false,
        }
    }

    /// Fails if the certificate has been revoked.
    #[inline]
    pub fn check(&mut self) -> io::Result<()> {
        for slot in &mut self.notices {
            match slot.as_mut().map(oneshot::Receiver::try_recv) {
                None | Some(Err(oneshot::error::TryRecvError::Empty)) => {}
                Some(ended) => {
                    *slot = None;
                    self.is_revoked |= ended.is_ok();
                }
            }
        }
        self.verdict()
    }

    /// Like [`Self::check`], but a later revocation also wakes the task.
    #[inline]
    fn poll(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        for slot in &mut self.notices {
            if let Some(notice) = slot
                && let Poll::Ready(ended) = Pin::new(notice).poll(cx)
            {
                *slot = None;
                self.is_revoked |= ended.is_ok();
            }
        }
        self.verdict()
    }

    #[inline]
    fn verdict(&self) -> io::Result<()> {
        if self.is_revoked {
            let why =
                "the certificate of the other side is revoked, or its CA is no longer trusted";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, why));
        }
        Ok(())
    }
}

/// A stream whose reads and writes fail after a [`Revocation`].
pub struct Revocable<S> {
    stream: S,
    revocation: Revocation,
}

impl<S> Revocable<S> {
    /// Wraps a stream.
    pub fn new(stream: S, revocation: Revocation) -> Self {
        Self { stream, revocation }
    }

    /// Returns the wrapped stream.
    pub fn get_ref(&self) -> &S {
        &self.stream
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.revocation.poll(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.revocation.poll(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.revocation.poll(cx)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
