//! A network for tests, whose connections break at a chosen byte.

use std::{
    collections::HashMap,
    io,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture};
use hyper_util::rt::TokioIo;
use replicator_environment::{Connection, ConnectionSlots, Incoming, Network};
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    codegen::{Service, http::Uri},
    transport::{Channel, Endpoint},
};

/// Connections in memory, which break after an adjustable number of bytes.
#[derive(Default)]
pub(super) struct Wires {
    listening: Mutex<HashMap<String, mpsc::Sender<io::Result<Connection>>>>,
    /// How many bytes the next connection may transfer to the listener, and from it.
    limits: Mutex<(u64, u64)>,
    sent: AtomicU64,
    received: AtomicU64,
}

impl Wires {
    /// Sets the limits of the next connection. Returns how many bytes were transferred to the listener and from it
    /// since the last call.
    pub(super) fn limit(&self, to: u64, from: u64) -> (u64, u64) {
        *self.limits.lock().expect("no panic") = (to, from);
        (self.sent.swap(0, Ordering::Relaxed), self.received.swap(0, Ordering::Relaxed))
    }
}

/// The caller's end of a connection that breaks.
struct Wire {
    io: DuplexStream,
    wires: Arc<Wires>,
    to: u64,
    from: u64,
    /// Whether the connection ends without an error, as when the peer closes it, instead of with a reset.
    closes_cleanly: bool,
    /// Wakes the task that waits for bytes from this connection.
    reader: Option<Waker>,
}

impl AsyncRead for Wire {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.from == 0 || self.to == 0 {
            let broken = if self.closes_cleanly { Ok(()) } else { Err(io::ErrorKind::ConnectionReset.into()) };
            return Poll::Ready(broken);
        }
        let mut own = [0; 4096];
        let room = buf.remaining().min(own.len()).min(usize::try_from(self.from).unwrap_or(usize::MAX));
        let mut part = ReadBuf::new(&mut own[..room]);
        let read = Pin::new(&mut self.io).poll_read(cx, &mut part);
        if read.is_pending() {
            self.reader = Some(cx.waker().clone());
        }
        let count = part.filled().len() as u64;
        buf.put_slice(part.filled());
        self.from -= count;
        self.wires.received.fetch_add(count, Ordering::Relaxed);
        read
    }
}

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.from == 0 || self.to == 0 {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let room = bytes.len().min(usize::try_from(self.to).unwrap_or(usize::MAX));
        let written = Pin::new(&mut self.io).poll_write(cx, &bytes[..room]);
        if let Poll::Ready(Ok(count)) = written {
            self.to -= count as u64;
            self.wires.sent.fetch_add(count as u64, Ordering::Relaxed);
            if self.to == 0
                && let Some(reader) = self.reader.take()
            {
                reader.wake(); // Otherwise the reader would never notice that the connection is broken.
            }
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Opens in-memory connections to the listeners in [`Wires`].
struct Connector(Arc<Wires>);

impl Service<Uri> for Connector {
    type Response = TokioIo<Wire>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let wires = self.0.clone();
        async move {
            let address = uri.authority().map(ToString::to_string).unwrap_or_default();
            let listener = wires.listening.lock().expect("no panic").get(&address).cloned();
            let listener = listener.ok_or(io::ErrorKind::ConnectionRefused)?;
            let (near, far) = tokio::io::duplex(64 << 10);
            listener.send(Ok(Connection::new(far))).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            let (to, from) = *wires.limits.lock().expect("no panic");
            Ok(TokioIo::new(Wire { io: near, wires, to, from, closes_cleanly: from % 2 == 0, reader: None }))
        }
        .boxed()
    }
}

pub(super) struct InMemory(pub(super) Arc<Wires>);

impl Network for InMemory {
    fn channel(&self, endpoint: Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(Connector(self.0.clone()))
    }

    fn listen(&self, address: String, _: ConnectionSlots) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        let (accepted, incoming) = mpsc::channel(1);
        self.0.listening.lock().expect("no panic").insert(address.clone(), accepted);
        async move { Ok((address, ReceiverStream::new(incoming).boxed())) }.boxed()
    }
}
