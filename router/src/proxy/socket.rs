//! The socket of a client, between the kernel and hyper.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::Client;
use crate::limits::{LINGER_MAX, LINGER_PAUSE_MAX, LINGER_PAUSE_WHEN_FULL};
use crate::message::target::RequestLine;
use crate::sockets;

pub struct ClientSocket {
    /// Absent only after [`Self::into_parts`] and in `drop`.
    stream: Option<TcpStream>,
    client: Arc<Client>,
    line: RequestLine,
    /// The rest of a read that has grown by escaping.
    escaped: Bytes,
    has_client_closed: bool,
}

impl ClientSocket {
    pub fn new(stream: TcpStream, client: Arc<Client>) -> Self {
        Self {
            stream: Some(stream),
            client,
            line: RequestLine::End,
            escaped: Bytes::new(),
            has_client_closed: false,
        }
    }

    /// The bare socket, and what was read from it and not yet taken.
    pub fn into_parts(mut self) -> Option<(TcpStream, Bytes)> {
        Some((self.stream.take()?, std::mem::take(&mut self.escaped)))
    }

    fn stream(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        let stream = self.stream.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        Ok(Pin::new(stream))
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.escaped.is_empty() {
            let start = buffer.filled().len();
            let outcome = ready!(self.stream()?.poll_read(context, buffer));
            let read = buffer.filled().get(start..).unwrap_or_default();
            self.has_client_closed = read.is_empty();
            // hyper reads only while it has no whole head. So even if a client sends ahead, the
            // first line of these bytes is part of a head, and no body is ever changed.
            if self.client.expects_head.swap(false, Relaxed) {
                self.line = RequestLine::Method;
            }
            let Some(escaped) = self.line.escape(read) else {
                return Poll::Ready(outcome);
            };
            buffer.set_filled(start);
            self.escaped = escaped.into();
        }
        let length = self.escaped.len().min(buffer.remaining());
        buffer.put_slice(&self.escaped.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        sockets::poll_write_slices(self.stream()?, context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_shutdown(context)
    }
}

impl Drop for ClientSocket {
    fn drop(&mut self) {
        let Some(stream) = self.stream.take() else {
            return;
        };
        if self.client.needs_reset.load(Relaxed) {
            let _ = stream.set_zero_linger();
        } else if !self.has_client_closed {
            tokio::spawn(timeout(LINGER_MAX, linger(stream, self.client.clone())));
        }
    }
}

/// Discards what the client still sends. Closing a socket with unread bytes resets the connection,
/// and a client that is still writing its request would never read the response (RFC 9112 section
/// 9.6). The connection counts towards the limit meanwhile.
async fn linger(mut stream: TcpStream, client: Arc<Client>) {
    let pause_max = if client.must_make_room.load(Relaxed) {
        LINGER_PAUSE_WHEN_FULL
    } else {
        LINGER_PAUSE_MAX
    };
    let _ = stream.shutdown().await;
    let mut discarded = vec![0; 4096];
    while let Ok(Ok(1..)) = timeout(pause_max, stream.read(&mut discarded)).await {}
}
