//! Bodies on their way through the router. None is collected: each piece is passed on when the
//! other side takes it.

use std::error::Error;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use crate::exchange::{Interruption, Running};
use crate::metrics::Counted;
use crate::{grpc, headers};

#[derive(Default)]
pub struct RequestBody {
    body: Option<Incoming>,
    open: Option<Arc<()>>,
}

#[derive(Debug, thiserror::Error)]
#[error("the client's body: {0}")]
pub struct ClientError(#[source] hyper::Error);

impl RequestBody {
    pub fn new(body: Incoming) -> Self {
        Self {
            body: Some(body),
            open: None,
        }
    }

    /// Returns a handle that stays alive until the whole body is sent: hyper drops the body then.
    pub fn watch(&mut self) -> Weak<()> {
        Arc::downgrade(self.open.get_or_insert_default())
    }

    pub fn is_cause_of(error: &hyper::Error) -> bool {
        error.source().is_some_and(|it| it.is::<ClientError>())
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = ClientError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientError>>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        Pin::new(body)
            .poll_frame(context)
            .map_err(ClientError)
            .map_ok(|mut frame| {
                if let Some(trailers) = frame.trailers_mut() {
                    headers::remove_reserved(trailers);
                }
                frame
            })
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body
            .as_ref()
            .map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

pub enum ResponseBody {
    /// An answer of the router itself.
    Own(Full<Bytes>),
    /// Runs to its end even if its key moves. If the owner fails, the client sees that the body is
    /// incomplete.
    Plain {
        body: Incoming,
        _running: Running,
    },
    Events(Box<Events>),
    Grpc(Box<grpc::Messages>),
}

impl Default for ResponseBody {
    fn default() -> Self {
        Self::Own(Full::default())
    }
}

impl ResponseBody {
    pub fn events(body: Incoming, running: Running) -> Self {
        Self::Events(Box::new(Events {
            body,
            interrupted: running.exchange.clone().interrupted().boxed(),
            _counted: running.exchange.count_stream(),
            running,
        }))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = match &mut *self {
            Self::Own(body) => {
                return Pin::new(body)
                    .poll_frame(context)
                    .map_err(|never| match never {});
            }
            Self::Plain { body, .. } => return Pin::new(body).poll_frame(context),
            Self::Events(events) => ready!(events.poll(context)),
            Self::Grpc(messages) => ready!(messages.poll(context)),
        };
        if frame.as_ref().is_none_or(Frame::is_trailers) {
            *self = Self::default();
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Own(body) => body.is_end_stream(),
            Self::Plain { body, .. } => body.is_end_stream(),
            Self::Events(_) => false,
            Self::Grpc(messages) => messages.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Own(body) => body.size_hint(),
            Self::Plain { body, .. } => body.size_hint(),
            Self::Events(_) | Self::Grpc(_) => SizeHint::default(),
        }
    }
}

/// Server-sent events. They always end without an error: `EventSource` then drops half an event and
/// reconnects.
pub struct Events {
    body: Incoming,
    interrupted: BoxFuture<'static, Interruption>,
    running: Running,
    _counted: Counted,
}

impl Events {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        let exchange = &self.running.exchange;
        let why = match self.interrupted.poll_unpin(context) {
            Poll::Ready(why) => why,
            Poll::Pending => match ready!(Pin::new(&mut self.body).poll_frame(context)).transpose()
            {
                Ok(frame) => return Poll::Ready(frame.inspect(|_| exchange.add_cost(1))),
                Err(_) => Interruption::OwnerFailed,
            },
        };
        exchange.count_closed(why);
        Poll::Ready(None)
    }
}
