//! Ends open connections whose certificate has been revoked, or whose certificate authority is no longer trusted.
//!
//! A connection is checked whenever it reads or writes, so an idle connection needs no timer. The check compares two
//! pointers, unless the certificate files have been reloaded since the last check.

use std::{
    collections::HashMap,
    fmt, io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
};

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{Caller, Loaded, Tls};

/// The certificate and the bearer tokens that the remote end of one connection has presented, and that were valid.
///
/// They are verified again when the certificate files change, to detect a revocation. That check uses the time at
/// which each credential was presented, so an expiry alone doesn't close the connection.
pub struct Credentials {
    tls: Arc<Tls>,
    /// The certificate chain of the handshake, unless there was none or it was invalid.
    handshake: Option<(PeerChain, UnixTime)>,
    /// One token for each certificate, keyed by the token's JWT header, which contains the certificate.
    tokens: Mutex<HashMap<String, (String, UnixTime)>>,
}

/// A certificate chain from a handshake, leaf first.
pub(crate) enum PeerChain {
    Client(Vec<CertificateDer<'static>>),
    Server(Vec<CertificateDer<'static>>, ServerName<'static>),
}

impl Credentials {
    /// Verifies a bearer token that has arrived on this connection, and returns its holder.
    #[must_use]
    pub fn accept_token(&self, token: &str) -> Caller {
        // The lock keeps a concurrent check from missing a token that was verified before a reload.
        let (mut tokens, now) = (self.tokens(), UnixTime::now());
        let caller = self.tls.own.current().bearer(token, now);
        let header = token.split('.').next().unwrap_or_default();
        if matches!(caller, Caller::Known(_)) && !tokens.contains_key(header) {
            tokens.insert(header.to_owned(), (token.to_owned(), now));
        }
        caller
    }

    /// Returns why `loaded` rejects one of the credentials, or `None` if it accepts all.
    fn find_rejection(&self, loaded: &Loaded) -> Option<String> {
        let reason = |caller| if let Caller::Unknown(why) = caller { Some(why) } else { None };
        let of_handshake = self.handshake.as_ref().and_then(|(peer, time)| match peer {
            PeerChain::Client(chain) => reason(loaded.caller(Some(chain), *time)),
            PeerChain::Server(chain, name) => loaded.verify_node(chain, name, *time).err(),
        });
        of_handshake.or_else(|| self.tokens().values().find_map(|(token, time)| reason(loaded.bearer(token, *time))))
    }

    fn tokens(&self) -> MutexGuard<'_, HashMap<String, (String, UnixTime)>> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

/// A TLS stream that fails all reads and writes once one of its [`Credentials`] is no longer accepted.
pub struct Revocable<S> {
    stream: S,
    credentials: Arc<Credentials>,
    /// The version of the certificate files that has last accepted `credentials`.
    accepted_by: Arc<Loaded>,
}

impl<S: Unpin> Revocable<S> {
    pub(crate) fn new(stream: S, tls: Arc<Tls>, accepted_by: Arc<Loaded>, peer: Option<PeerChain>) -> Self {
        let handshake = peer.map(|peer| (peer, UnixTime::now()));
        Self { stream, credentials: Arc::new(Credentials { tls, handshake, tokens: Mutex::default() }), accepted_by }
    }

    #[must_use]
    pub const fn get_ref(&self) -> &S {
        &self.stream
    }

    #[must_use]
    pub fn credentials(&self) -> Arc<Credentials> {
        self.credentials.clone()
    }

    /// Returns the stream, unless the current certificate files reject one of the credentials.
    fn checked(&mut self) -> io::Result<Pin<&mut S>> {
        let current = self.credentials.tls.own.current();
        if !Arc::ptr_eq(&current, &self.accepted_by) {
            if let Some(why) = self.credentials.find_rejection(&current) {
                tracing::warn!("closing a connection: {why}");
                return Err(io::Error::new(io::ErrorKind::ConnectionAborted, why));
            }
            self.accepted_by = current;
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.checked()?.poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.checked()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.checked()?.poll_write_vectored(cx, bufs)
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
