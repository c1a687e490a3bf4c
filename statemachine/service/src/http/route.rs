//! The context of a route's handler in Rust.

use std::{
    any::Any,
    future::pending,
    pin::pin,
    ptr::NonNull,
    rc::Rc,
    task::{self, Poll, Waker},
};

use rand::{Rng, SeedableRng as _, rngs::ChaCha12Rng};
use serde::{Serialize, Serializer, de::DeserializeOwned};

use super::run::{self, Run};
use crate::{
    Response, Service, Time, User,
    context::{One, hex, json},
    returned::decode_reply,
};

/// The context of the `#[routes]` function of the service `S`.
///
/// The function runs on one node, sees the real HTTP request, and is never logged. It changes data by calling one
/// request. For each method that is marked `#[internal]`, a `Route` has an async function of that name. The request and
/// the queries before it are one transaction.
///
/// The function runs again from its start after each hash and after the request, with the same random numbers.
pub struct Route<S> {
    /// A reference would need a lifetime parameter, which an async function can't leave out.
    state: NonNull<S>,
    run: Rc<Run>,
}

/// Polls a `handler` once. Returns None if it waits.
pub fn poll_handler<S>(state: &S, run: &Rc<Run>, handler: impl AsyncFnOnce(&Route<S>) -> Response) -> Option<Response> {
    let route = Route { state: state.into(), run: run.clone() };
    match pin!(handler(&route)).poll(&mut task::Context::from_waker(Waker::noop())) {
        Poll::Ready(response) => Some(response),
        Poll::Pending => None,
    }
}

impl<S: Service> Route<S> {
    /// Returns the service's state. Like a statement in the handler, this is for responses, and not for checks: calling
    /// a request afterwards panics.
    #[must_use]
    pub fn state(&self) -> &S {
        run::note_read();
        self.state_for_query()
    }

    fn state_for_query(&self) -> &S {
        // SAFETY: only `poll_handler` creates a `Route`, and it borrows the state for longer than the `Route` lives.
        unsafe { self.state.as_ref() }
    }

    /// Returns the caller, as [`Context::user`](crate::Context::user) does.
    #[must_use]
    pub fn user(&self) -> Option<User> {
        self.run.user.clone()
    }

    /// Returns the caller's login, as [`Context::visitor`](crate::Context::visitor) does.
    #[must_use]
    pub fn visitor(&self) -> Option<User> {
        crate::user::mark_use_of_visitors();
        self.run.visitor.clone()
    }

    /// Returns the caller's IP address, if the node knows it.
    #[must_use]
    pub fn address(&self) -> Option<&str> {
        self.run.address()
    }

    /// Returns the node's time. It advances only when the request returns.
    #[must_use]
    pub fn now(&self) -> Time {
        Time::of_entry(self.run.time_us().div_euclid(1_000))
    }

    /// Returns a new generator of random numbers that nobody can predict.
    #[must_use]
    pub fn random(&self) -> impl Rng + use<S> {
        ChaCha12Rng::from_seed(self.run.draw())
    }

    /// Returns a new random id that nobody can guess: 32 hexadecimal digits.
    #[must_use]
    pub fn id(&self) -> String {
        hex(&self.run.draw()[..16])
    }

    /// Returns an Argon2id hash with a new salt, to store. The node computes it.
    pub async fn hash_password(&self, password: &str) -> String {
        wait(Ok(self.run.hash(password, None))).await.expect("the node returns each new hash")
    }

    /// Returns whether `password` matches `hash`, a result of [`Self::hash_password`] or a hash from another site.
    pub async fn check_password(&self, password: &str, hash: &str) -> bool {
        wait(Ok(self.run.hash(password, Some(hash)))).await.is_some()
    }

    /// Returns a new secret token for the client, and its hash to store.
    #[must_use]
    pub fn new_token(&self) -> (String, String) {
        self.run.new_token()
    }

    /// Returns the hash by which to look up a client's token.
    #[must_use]
    pub fn hash_token(&self, token: &str) -> String {
        run::hash_token(token)
    }

    /// Names the owner of the request's `Idempotency-Key`, for a caller whom only the service knows. Call this as soon
    /// as the caller is authenticated.
    ///
    /// # Panics
    /// If the handler has named another owner already, or has called its request without one.
    pub fn scope(&self, owner: impl ToString) -> &Self {
        self.run.set_scope(&owner.to_string()).unwrap_or_else(|why| panic!("{why}"));
        self
    }

    /// Calls an `#[internal]` query.
    #[doc(hidden)]
    pub async fn call_query<T: DeserializeOwned>(&self, call: InternalCall<impl Serialize>) -> T {
        let reply = self.run.query(self.state_for_query(), json(&One(call.method, &call.arguments)));
        decode_reply(call.method, &wait(reply).await, call.returns_result)
    }

    /// Calls an `#[internal]` request.
    #[doc(hidden)]
    pub async fn call_request<T: DeserializeOwned>(&self, call: InternalCall<impl Serialize>) -> T {
        let mut packed = Vec::new();
        let serializer = rmp_serde::Serializer::new(&mut packed).with_struct_map();
        let encoded = One(call.method, &call.arguments).serialize(&mut serializer.with_human_readable());
        encoded.unwrap_or_else(|why| panic!("the arguments of {} can't be encoded: {why}", call.method));
        let reply = self.run.request(call.method, &packed);
        decode_reply(call.method, &wait(reply).await, call.returns_result)
    }
}

/// Returns a result of the [`Run`], or stays pending if it has none yet.
async fn wait<T>(result: Result<Option<T>, String>) -> T {
    match result.unwrap_or_else(|why| panic!("{why}")) {
        Some(value) => value,
        None => pending().await,
    }
}

/// A call by a function that `#[service]` generates for an `#[internal]` method.
pub struct InternalCall<A> {
    /// The method's name.
    pub method: &'static str,
    /// A struct of the arguments.
    pub arguments: A,
    /// Whether the method returns a `Result`.
    pub returns_result: bool,
}

/// Serialises an argument. Serde would write a `Vec<u8>` as a list, which takes up to twice the space in MessagePack.
///
/// # Errors
/// If the serializer fails.
pub fn serialize_argument<T: Serialize + Any, S: Serializer>(argument: &T, serializer: S) -> Result<S::Ok, S::Error> {
    let any: &dyn Any = argument;
    match any.downcast_ref::<Vec<u8>>().or_else(|| any.downcast_ref::<Option<Vec<u8>>>()?.as_ref()) {
        Some(bytes) => serializer.serialize_bytes(bytes),
        None => argument.serialize(serializer),
    }
}
