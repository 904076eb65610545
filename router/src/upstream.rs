//! The connections to one pod.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::rt::Executor;
use hyper::{Request, Response, Version};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::body::RequestBody;
use crate::table::Pod;
use crate::{limits, sockets};

/// Less than servers keep an idle connection (gunicorn 2 s, Node.js 5 s): a POST that crosses their
/// FIN is lost.
const IDLE_MAX: Duration = Duration::from_millis(1500);
/// While a pod takes no connections, only one connection is attempted in this time, however many
/// requests wait.
pub const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// How long requests are held back from a pod that has become unhealthy. By then it has a
/// successor, also without an operator, or it will get none and is worth a try.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(2);
/// What RFC 9113 asks every server to allow. Streams beyond a server's limit would hang.
const STREAMS_A_CONNECTION: usize = 100;

pub struct Upstream {
    pub name: String,
    pub uid: String,
    pub address: SocketAddr,
    /// All tasks that drive its connections end when this is cancelled.
    failed: CancellationToken,
    state: Mutex<State>,
    /// Lets a burst of calls share one new HTTP/2 connection.
    connecting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// With the time since which each is idle, the oldest first.
    idle: Vec<(Instant, http1::SendRequest<RequestBody>)>,
    multiplexed: Vec<Multiplexed>,
    unhealthy_since: Option<Instant>,
    /// When a connection may be tried again, and why the last one failed.
    unreachable: Option<(Instant, io::ErrorKind)>,
}

#[derive(Clone)]
struct Multiplexed {
    sender: http2::SendRequest<RequestBody>,
    /// Held by the pool, and by each stream.
    streams_max: Arc<AtomicUsize>,
}

impl Multiplexed {
    fn streams(&self) -> usize {
        Arc::strong_count(&self.streams_max) - 1
    }
}

/// A connection with room for one request.
pub struct Connection(Sender);

enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(Multiplexed),
}

impl Connection {
    /// The error contains the request if no byte of it was sent.
    pub async fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, TrySendError<Request<RequestBody>>> {
        match &mut self.0 {
            Sender::Http1(sender) => sender.try_send_request(request).await,
            Sender::Http2(shared) => Box::pin(shared.sender.try_send_request(request)).await,
        }
    }
}

impl Upstream {
    pub fn new(pod: &Pod) -> Self {
        Self {
            name: pod.name.clone(),
            uid: pod.uid.clone(),
            address: pod.address,
            failed: CancellationToken::new(),
            state: Mutex::default(),
            connecting: tokio::sync::Mutex::default(),
        }
    }

    /// Ends all its connections, and so every request that runs there.
    pub fn fail(&self) {
        tracing::info!(pod = self.name, "an owner has failed");
        self.failed.cancel();
    }

    pub async fn failed(&self) {
        self.failed.cancelled().await;
    }

    pub fn set_unhealthy(&self, unhealthy: bool) {
        let since = &mut self.state.lock().unhealthy_since;
        *since = unhealthy.then(|| since.unwrap_or_else(Instant::now));
    }

    pub fn is_usable(&self, now: Instant) -> bool {
        let state = self.state.lock();
        state.unhealthy_since.is_none() && state.unreachable.is_none_or(|(at, _)| at <= now)
    }

    /// An open connection, if there is one and the pod is healthy.
    pub fn reuse(&self, version: Version, now: Instant) -> Option<Connection> {
        let mut state = self.state.lock();
        if state.awaits_successor(now) {
            return None;
        }
        if version == Version::HTTP_2 {
            state.multiplexed.retain(|it| !it.sender.is_closed());
            let mut all = state.multiplexed.iter();
            let free = all.find(|it| it.streams() < it.streams_max.load(Relaxed))?;
            return Some(Connection(Sender::Http2(free.clone())));
        }
        let mut newest = std::iter::from_fn(|| state.idle.pop());
        let (_, sender) = newest.find(|(since, it)| now < *since + IDLE_MAX && it.is_ready())?;
        Some(Connection(Sender::Http1(sender)))
    }

    /// Takes back a connection whose response has ended.
    pub fn release(self: &Arc<Self>, connection: Connection) {
        let Sender::Http1(mut sender) = connection.0 else {
            return;
        };
        if sender.is_ready() {
            self.state.lock().idle.push((Instant::now(), sender));
        } else if !sender.is_closed() {
            // Its task has not seen the end yet, or the request is still being sent.
            let upstream = self.clone();
            tokio::spawn(async move {
                if sender.ready().await.is_ok() {
                    upstream.state.lock().idle.push((Instant::now(), sender));
                }
            });
        }
    }

    /// Sends no more requests over the present connections. Running requests continue.
    pub fn forget_connections(&self) {
        let mut state = self.state.lock();
        state.idle.clear();
        state.multiplexed.clear();
    }

    pub fn close_idle(&self, now: Instant) {
        let mut state = self.state.lock();
        state.idle.retain(|(since, _)| now < *since + IDLE_MAX);
        let mut is_first = true;
        state
            .multiplexed
            .retain(|it| std::mem::take(&mut is_first) || it.streams() > 0);
    }

    pub async fn connect(&self, version: Version) -> io::Result<Connection> {
        if let Some(connection) = self.reuse(version, Instant::now()) {
            return Ok(connection);
        }
        let tasks = UntilFailed(self.failed.clone());
        if version != Version::HTTP_2 {
            let (sender, connection) = http1::Builder::new()
                .max_buf_size(limits::HEAD_BYTES as usize)
                .handshake(self.dial().await?)
                .await
                .map_err(io::Error::other)?;
            tasks.execute(connection.with_upgrades());
            return Ok(Connection(Sender::Http1(sender)));
        }
        let _turn = self.connecting.lock().await;
        if let Some(connection) = self.reuse(version, Instant::now()) {
            return Ok(connection);
        }
        let (sender, mut connection) = http2::Builder::new(tasks.clone())
            .initial_stream_window_size(limits::STREAM_WINDOW)
            .initial_connection_window_size(limits::CONNECTION_WINDOW)
            .max_send_buf_size(limits::STREAM_WINDOW as usize)
            .max_header_list_size(limits::HEAD_BYTES)
            .handshake(self.dial().await?)
            .await
            .map_err(io::Error::other)?;
        let streams_max = Arc::new(AtomicUsize::new(STREAMS_A_CONNECTION));
        let learned = Arc::downgrade(&streams_max);
        tasks.execute(std::future::poll_fn(move |context| {
            if let Some(learned) = learned.upgrade() {
                learned.store(
                    connection
                        .current_max_send_streams()
                        .min(STREAMS_A_CONNECTION),
                    Relaxed,
                );
            }
            Pin::new(&mut connection).poll(context)
        }));
        let shared = Multiplexed {
            sender,
            streams_max,
        };
        self.state.lock().multiplexed.push(shared.clone());
        Ok(Connection(Sender::Http2(shared)))
    }

    async fn dial(&self) -> io::Result<TokioIo<tokio::net::TcpStream>> {
        self.state.lock().take_turn(Instant::now())?;
        let stream = sockets::connect(self.address).await;
        let failure = stream.as_ref().err().map(io::Error::kind);
        self.state.lock().unreachable =
            failure.map(|kind| (Instant::now() + RECONNECT_PAUSE, kind));
        stream.map(TokioIo::new)
    }
}

impl State {
    /// A frozen pod accepts connections, and a POST that went there cannot be repeated.
    fn awaits_successor(&self, now: Instant) -> bool {
        self.unhealthy_since
            .is_some_and(|since| now < since + SUCCESSOR_WAIT)
    }

    fn take_turn(&mut self, now: Instant) -> io::Result<()> {
        if self.awaits_successor(now) {
            return Err(io::Error::other("it is unhealthy"));
        }
        match &mut self.unreachable {
            Some((at, kind)) if now < *at => return Err((*kind).into()),
            Some((at, _)) => *at = now + RECONNECT_PAUSE,
            None => {}
        }
        Ok(())
    }
}

#[derive(Clone)]
struct UntilFailed(CancellationToken);

impl<F: Future + Send + 'static> Executor<F> for UntilFailed {
    fn execute(&self, task: F) {
        let (failed, task) = (self.0.clone(), Box::pin(task));
        tokio::spawn(async move {
            futures::future::select(task, pin!(failed.cancelled())).await;
        });
    }
}
