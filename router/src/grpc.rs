//! gRPC calls whose key moves. Streams must end, with the status `UNAVAILABLE`: a reset would read
//! as `INTERNAL`, on which clients do not reconnect. Unary calls must finish. Nothing on the wire
//! says which is which, so a call counts as a stream once it behaves like one: the client goes on
//! sending, or the owner has sent a message and no status.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::body::{Body, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Request, Response};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::time::{Instant, Sleep, sleep};

use crate::body::{RequestBody, ResponseBody};
use crate::exchange::{Exchange, Interruption, Running};
use crate::framing::Framing;
use crate::metrics::Counted;

pub const INVALID_ARGUMENT: u16 = 3;
pub const UNAVAILABLE: u16 = 14;

/// Time in which the end of a unary request or response follows its message.
const END_WAIT: Duration = Duration::from_millis(250);
/// Time for a call without an answer so far: it is slow, or a subscription that the former owner
/// will never answer.
const ANSWER_WAIT: Duration = Duration::from_secs(5);
/// Time for a call without an answer whose client has set a deadline, which subscriptions seldom
/// have.
const ANSWER_WAIT_WITH_DEADLINE: Duration = Duration::from_secs(60);

fn status(code: u16, message: &str) -> HeaderMap {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", code.into());
    if let Ok(message) = utf8_percent_encode(message, ESCAPED).to_string().try_into() {
        trailers.insert("grpc-message", message);
    }
    trailers
}

/// A response that consists of a status.
pub fn response(code: u16, message: &str) -> Response<ResponseBody> {
    let mut response = Response::default();
    let headers = response.headers_mut();
    *headers = status(code, message);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Says when to end a call.
pub struct Cutoff {
    state: State,
    request: Weak<()>,
    answer_wait: Duration,
}

enum State {
    Undisturbed(BoxFuture<'static, Interruption>),
    Interrupted {
        why: Interruption,
        at: Instant,
        timer: Pin<Box<Sleep>>,
    },
}

impl Cutoff {
    pub fn new(exchange: &Exchange, request: &mut Request<RequestBody>) -> Self {
        Self {
            state: State::Undisturbed(exchange.clone().interrupted().boxed()),
            request: request.body_mut().watch(),
            answer_wait: match request.headers().contains_key("grpc-timeout") {
                true => ANSWER_WAIT_WITH_DEADLINE,
                false => ANSWER_WAIT,
            },
        }
    }

    /// Waits for the head of the response.
    pub async fn or<T>(&mut self, head: impl Future<Output = T>) -> Result<T, Interruption> {
        tokio::select! {
            biased;
            head = head => Ok(head),
            why = poll_fn(|context| self.poll(context, None)) => Err(why),
        }
    }

    fn poll_interruption(&mut self, context: &mut Context<'_>) -> Option<Interruption> {
        if let State::Undisturbed(interrupted) = &mut self.state
            && let Poll::Ready(why) = interrupted.poll_unpin(context)
        {
            self.state = State::Interrupted {
                why,
                at: Instant::now(),
                timer: Box::pin(sleep(END_WAIT)),
            };
        }
        match self.state {
            State::Undisturbed(_) => None,
            State::Interrupted { why, .. } => Some(why),
        }
    }

    /// `answered_at` is when the owner's first message ended, unless it is in the middle of one.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        answered_at: Option<Instant>,
    ) -> Poll<Interruption> {
        self.poll_interruption(context);
        let State::Interrupted { why, at, timer } = &mut self.state else {
            return Poll::Pending;
        };
        let end = match answered_at {
            Some(answered_at) => answered_at + END_WAIT,
            None if self.request.strong_count() > 0 => *at + END_WAIT,
            None => *at + self.answer_wait,
        };
        if timer.deadline() != end {
            timer.as_mut().reset(end);
        }
        timer.poll_unpin(context).map(|()| *why)
    }
}

/// The body of a response.
pub struct Messages {
    body: Incoming,
    framing: Framing,
    answered_at: Option<Instant>,
    /// Set when data was held back, so that nothing may follow but the router's status.
    cut: Option<Interruption>,
    cutoff: Cutoff,
    running: Running,
    _counted: Counted,
}

impl Messages {
    pub fn new(body: Incoming, running: Running, cutoff: Cutoff) -> Self {
        Self {
            body,
            framing: Framing::grpc(),
            answered_at: None,
            cut: None,
            cutoff,
            _counted: running.exchange.count_stream(),
            running,
        }
    }

    pub fn is_end_stream(&self) -> bool {
        self.cut.is_none() && self.body.is_end_stream()
    }

    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        Poll::Ready(ready!(self.poll_owner(context)).unwrap_or_else(|why| {
            self.running.exchange.count_closed(why);
            Some(Frame::trailers(status(UNAVAILABLE, why.as_str())))
        }))
    }

    fn poll_owner(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, Interruption>> {
        if let Some(why) = self.cut {
            return Poll::Ready(Err(why));
        }
        let interruption = self.cutoff.poll_interruption(context);
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            let answered_at = self.answered_at.filter(|_| self.framing.is_at_boundary());
            return self.cutoff.poll(context, answered_at).map(Err);
        };
        let mut frame = frame.transpose().map_err(|_| Interruption::OwnerFailed)?;
        if let Some(data) = frame.as_mut().and_then(Frame::data_mut) {
            self.pass(data, interruption);
        }
        Poll::Ready(Ok(frame))
    }

    /// After an interruption, only the first message passes, or the rest of one that has begun.
    fn pass(&mut self, data: &mut Bytes, interruption: Option<Interruption>) {
        // The first message was paid for with the request.
        let counted = self.framing.frames().max(1);
        let mut rest = &data[..];
        while !rest.is_empty() {
            if interruption.is_some() && self.answered_at.is_some() && self.framing.is_at_boundary()
            {
                self.cut = interruption;
                break;
            }
            rest = self.framing.pass_one(rest);
            if self.framing.is_at_boundary() {
                self.answered_at.get_or_insert_with(Instant::now);
            }
        }
        data.truncate(data.len() - rest.len());
        self.running
            .exchange
            .add_cost(self.framing.frames().saturating_sub(counted));
    }
}
