//! Typed services as replicated state machines.
//!
//! You write a type that contains the state, and its methods. `#[service]` turns them into a module that a replicator
//! can host:
//!
//! ```
//! use std::{collections::BTreeMap, time::Duration};
//!
//! use schemars::JsonSchema;
//! use serde::{Deserialize, Serialize};
//! use service::{Context, service};
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Hall {
//!     seats: BTreeMap<String, Booking>,
//! }
//!
//! #[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
//! struct Booking {
//!     by: String,
//!     paid: bool,
//! }
//!
//! #[service(app = "hall", schema = 1, events(Free))]
//! impl Hall {
//!     /// Books a seat for a quarter of an hour, until it is paid.
//!     fn book(&mut self, cx: &mut Context, seat: String, by: String) -> Result<Booking, String> {
//!         if self.seats.contains_key(&seat) {
//!             return Err(format!("{seat} is taken"));
//!         }
//!         cx.after(Duration::from_mins(15), Timer::Release { seat: seat.clone() });
//!         Ok(self.seats.entry(seat).or_insert(Booking { by, paid: false }).clone())
//!     }
//!
//!     /// Who sits where.
//!     fn seats(&self) -> &BTreeMap<String, Booking> {
//!         &self.seats
//!     }
//!
//!     /// Everybody may hear of free seats.
//!     #[topics]
//!     fn may_follow(&self, topic: String) -> bool {
//!         topic == "seats"
//!     }
//!
//!     #[timer]
//!     fn release(&mut self, cx: &mut Context, seat: String) {
//!         if self.seats.get(&seat).is_some_and(|booking| !booking.paid) {
//!             self.seats.remove(&seat);
//!             cx.emit("seats", &Free { seat });
//!         }
//!     }
//! }
//!
//! /// A seat can be booked again.
//! #[derive(Serialize, JsonSchema)]
//! struct Free {
//!     seat: String,
//! }
//!
//! use service::testing::{Harness, event};
//!
//! let mut hall = Harness::<Hall>::new();
//! assert!(!hall.book(None, "A1", "ann").unwrap().paid);
//! assert_eq!(hall.book(None, "A1", "bob"), Err("A1 is taken".to_owned()));
//! hall.advance(Duration::from_mins(16));
//! assert_eq!(hall.events("seats"), [event(&Free { seat: "A1".to_owned() })]);
//! ```
//!
//! # Methods
//!
//! | | |
//! |---|---|
//! | `&mut self` | a request: all replicas execute it once, in the same order |
//! | `&self` | a query: one replica answers it |
//! | `#[timer]` | a timer, which [`Context::after`] calls once, [`Context::every`] again and again, and `Context::at` by the calendar |
//! | `#[timer(at = "02:00 UTC")]`, `#[timer(every = Duration::from_mins(5))]` | a timer without arguments that runs by this schedule, for as long as the code says so; `at` needs the feature `calendar` |
//! | `#[connected]`, `#[disconnected]` | called when a client's session is opened or has ended |
//! | `#[topics]` | a query that decides whether [`Context::user`] may subscribe to a topic; a service with events needs it |
//! | `#[webhook]` | gets a [`Webhook`] whose signature the node has checked, and returns a [`Response`]; `#[webhook(unsigned)]` also gets others |
//! | `#[routes]` | an async function without `self`: gets a [`Route`] and each [`HttpRequest`] below the paths of `#[service(routes(paths = ["/api"]))]`, and returns a [`Response`] |
//! | `#[internal]` | a request or a query that only the `#[routes]` function can call |
//! | `#[logged_in]` | gets the [`Profile`] of a user who logs in with a provider, or sends its token; an `Err` refuses the user, and an [`Access`] limits what the user may do |
//! | `#[init]` | creates the state from the cluster's configuration, which is JSON; without it, `Default` creates the state |
//! | `#[configure]` | gets the cluster's configuration after `#[init]`, after each swap, and whenever `replicator app-config` changes it; an `Err` rejects it |
//!
//! `#[service(accounts = FIELD)]` gives the application accounts of its own. The field has the type `Accounts`, which
//! needs the feature `accounts`. If the service has tables, add `numbered_users`: users are then like `account:#17`, and
//! don't show the account's name.
//!
//! Requests are logged, so none may have an argument or a field in it that is called like a password.
//! `#[service(fit_for_log = ["METHOD.NAME"])]` lists the exceptions.
//!
//! `#[service(tables = "FOLDER")]` gives it SQL tables, beside its fields or instead of them. That needs the feature
//! `sql`, and the module `sql` explains it.
//!
//! Arguments and results can be any types that serde can encode and schemars can describe. Put helper functions into
//! another `impl` block. Clients see the doc comments of methods and types.
//!
//! **If a request returns an `Err` to the client, all its changes are undone** by the host ([`statemachine::refuse`]
//! says what that costs). A panic has the same effect, but clients see it as a fault of the service. An `Err` that the
//! service handles itself undoes nothing. So a method that your own code calls must check everything before it changes
//! anything.
//!
//! **The state** is serialised by serde, with the names of its fields, when another version of the module takes over.
//! Give each new field `#[serde(default)]`. For other changes, raise `schema`, name the earlier type with
//! `migrate_from(1 = HallV1)`, and implement `From<HallV1> for Hall`. A migration needs memory for both
//! types at once, unless it moves their parts.
#![warn(missing_docs)]

#[cfg(feature = "accounts")]
mod accounts;
mod bytes;
mod context;
mod fetch;
mod hosted;
#[doc(hidden)]
pub mod http;
mod interface;
mod logger;
mod message_pack;
#[cfg(not(feature = "sql"))]
mod no_tables;
mod once;
mod placeholders;
mod requests;
mod returned;
mod saved;
pub mod setup;
#[cfg(feature = "sql")]
pub mod sql;
#[cfg(not(target_arch = "wasm32"))]
pub mod testing;
mod time;
mod timers;
mod user;

pub use service_macros::service;
pub use statemachine::{SessionId, changed, depends_on};

#[cfg(feature = "accounts")]
pub use crate::accounts::Accounts;
#[cfg(not(feature = "sql"))]
use crate::no_tables::Tables;
#[cfg(feature = "sql")]
use crate::sql::Tables;
pub use crate::{
    context::{Context, Event, Later},
    fetch::{Answer, Request},
    hosted::Hosted,
    http::{
        messages::{FormPart, HttpRequest, Response, Webhook},
        route::Route,
    },
    interface::Interface,
    saved::Saved,
    time::{Time, TimeError},
    timers::TimerId,
    user::{Access, Profile, Source, User},
};

/// A service. `#[service]` implements this trait.
pub trait Service: serde::Serialize + serde::de::DeserializeOwned + 'static {
    /// Name of the application.
    const APP: &'static str;
    /// Version of the module.
    const VERSION: &'static str;
    /// Number of the state's current format.
    const SCHEMA: u32;
    /// The other schema versions from which this version can convert the state.
    const MIGRATES_FROM: &'static [u32];
    /// Whether the service has timers, or migrations with backfills (statements that run in batches).
    const TIMERS: bool;
    /// The names of the timers' methods, each with the names of its arguments. None if they aren't known.
    #[doc(hidden)]
    const TIMER_METHODS: Option<&'static [(&'static str, &'static [&'static str])]> = None;
    /// Returns the migrations and statements of the service's tables. None if it has no tables.
    #[cfg(feature = "sql")]
    #[doc(hidden)]
    const TABLES: Option<fn() -> sql::Definition> = None;

    /// Parses the cluster's configuration, and calls the `#[configure]` method. None if there is no such method.
    #[doc(hidden)]
    const CONFIGURE: Option<__private::Configure<Self>> = None;

    /// Returns the settings of the service's routes. None if it has no routes.
    #[doc(hidden)]
    fn route_settings() -> Option<http::wire::RouteSettings> {
        None
    }

    /// Runs the handler of the routes. None if it waits.
    #[doc(hidden)]
    fn route(&self, _: &mut Context<'_>, _: &std::rc::Rc<http::Run>, _: HttpRequest) -> Option<Response> {
        Some(Response::from("the service has no routes").with_status(404))
    }

    /// Returns [`TIMER_METHODS`](Self::TIMER_METHODS). Interpreted services override this, as they know their methods
    /// only at run time.
    #[doc(hidden)]
    fn timer_methods() -> Option<&'static [(&'static str, &'static [&'static str])]> {
        Self::TIMER_METHODS
    }

    /// Checks that no request takes a password. Only the schemas of its arguments show their fields, so the compiler
    /// can't check that.
    #[doc(hidden)]
    fn check_arguments() -> Result<(), String> {
        Ok(())
    }

    /// Returns the timers' methods whose schedules stand in the code.
    #[doc(hidden)]
    fn schedules() -> Vec<(&'static str, __private::Schedule)> {
        Vec::new()
    }

    /// Creates the initial state.
    ///
    /// # Errors
    /// If the configuration can't be used, with the reason.
    fn begin(config: &[u8]) -> Result<Self, String>;

    /// Executes a request.
    ///
    /// # Errors
    /// If there is no such method, or its arguments can't be deserialised.
    fn request<'de, A: serde::de::MapAccess<'de>>(
        &mut self,
        cx: &mut Context<'_>,
        method: &str,
        arguments: A,
    ) -> Result<(), A::Error>;

    /// Executes a read-only query.
    ///
    /// # Errors
    /// If there is no such method, or its arguments can't be read.
    fn query<'de, A: serde::de::MapAccess<'de>>(
        &self,
        cx: &mut Context<'_>,
        method: &str,
        arguments: A,
    ) -> Result<(), A::Error>;

    /// Calls the method of a timer that is due.
    ///
    /// # Errors
    /// As for [`request`](Self::request).
    fn timer<'de, A: serde::de::MapAccess<'de>>(
        &mut self,
        cx: &mut Context<'_>,
        method: &str,
        arguments: A,
    ) -> Result<(), A::Error>;

    /// Re-encodes a timer's call, written by any module version, in this version's form. None if its arguments can't be
    /// deserialised.
    #[doc(hidden)]
    fn convert_timer(call: &str) -> Option<String> {
        Some(call.to_owned())
    }

    /// Returns the application's user for a caller whom the node has identified. None if the application treats the
    /// caller as anonymous.
    fn user_of(&self, caller: User) -> Option<User> {
        (caller.source() != Source::Login).then_some(caller)
    }

    /// Called when a session was opened.
    fn connected(&mut self, cx: &mut Context<'_>);

    /// Called when a session has ended.
    fn disconnected(&mut self, cx: &mut Context<'_>);

    /// Restores the state that this version or another one has serialised.
    ///
    /// # Errors
    /// If the state can't be read, with the reason.
    fn restored(schema: u32, state: Saved) -> Result<Self, String>;

    /// The part of [`restored`](Self::restored) that runs before the SQL migrations. Returns the part that runs after
    /// them. A service with accounts must deserialise its state here.
    #[doc(hidden)]
    fn decode_saved(schema: u32, state: Saved) -> Result<__private::Conversion<Self>, String> {
        Ok(Box::new(move || Self::restored(schema, state)))
    }

    /// Adds the service's methods and events to its description for clients.
    fn describe(interface: &mut Interface);

    /// Returns the JSON description of the methods and events. Interpreted services override this.
    #[doc(hidden)]
    fn client_interface() -> String {
        Interface::without_tables::<Self>().to_json()
    }
}

/// Only for code that `#[service]` generates.
#[doc(hidden)]
pub mod __private {
    pub use serde::{self, de::MapAccess};
    pub use statemachine::export;
    pub use statemachine_wire::passwords;

    #[cfg(feature = "calendar")]
    pub use crate::timers::calendar_schedule;
    pub use crate::{
        bytes::prepare_bytes,
        http::route::{InternalCall, poll_handler, serialize_argument},
        interface::{NO_TOPICS, check_argument},
        requests::{configuration, convert_timer, no_method, no_query, without_configuration},
        returned::{Owned, Plain, Returned},
        timers::{
            Schedule,
            dropped::{PathStep, dropped_fields},
        },
    };

    /// Gives a service's state the cluster's configuration.
    pub type Configure<S> = fn(&mut S, &[u8]) -> Result<(), String>;

    /// Creates a service's state from that of the previous module version. It may run SQL.
    pub type Conversion<S> = Box<dyn FnOnce() -> Result<S, String>>;

    /// Deserialises `state` as `T` now, and converts it to `S` later.
    pub fn decode_as<T, S>(state: crate::Saved) -> Result<Conversion<S>, String>
    where
        T: serde::de::DeserializeOwned + 'static,
        S: From<T>,
    {
        let decoded: T = state.read()?;
        Ok(Box::new(move || Ok(decoded.into())))
    }
}
