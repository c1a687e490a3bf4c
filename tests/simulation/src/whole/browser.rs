//! Clients of the HTTP API. They log in, call with and without idempotency keys, and log out, each time at any replica.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Method, Request, Response, StatusCode,
    header::{COOKIE, ORIGIN, SET_COOKIE},
    http::request::Builder,
};
use replicator_client::ErrorReason;
use replicator_environment::Network as _;
use serde::Deserialize;
use tokio::time::{sleep, timeout};
use tonic::{
    body::Body,
    transport::{Channel, Endpoint},
};
use tower::ServiceExt as _;

use super::{
    clients::{self, HOST},
    host::{Settings, client_address},
    ledger::{self, Reply, Write},
    limits, provider,
};
use crate::{
    events::{count, fail, one_in, random, random_ms},
    network::SimulatedNetwork,
};

/// How long a browser waits for an answer.
const ANSWER_MAX: Duration = Duration::from_secs(12);
/// The beginning of a cookie with a login that the cluster stores.
const STORED: &str = "replicator-login=stored:";

struct Browser {
    settings: Settings,
    /// The open connections, by host.
    channels: BTreeMap<usize, Channel>,
    /// None unless the cluster stores the browser's login.
    login: Option<Login>,
}

struct Login {
    user: String,
    cookie: String,
}

/// The body of an answer that isn't the service's.
#[derive(Deserialize)]
struct Failed {
    failed: Failure,
}

#[derive(Deserialize)]
struct Failure {
    message: String,
    #[serde(default)]
    reason: String,
}

/// What a browser knows after one attempt to call a method.
enum Attempt {
    Answered,
    Trapped(String),
    Refused(String),
    Unknown,
}

/// Runs two browsers until the clients end. One keeps its login, which must outlast all faults.
pub(super) async fn run_all(settings: Settings) {
    let browser = || Browser { settings, channels: BTreeMap::new(), login: None };
    tokio::join!(browser().run("ann", false), browser().run("bob", true));
}

impl Browser {
    async fn run(mut self, name: &str, logs_out: bool) {
        for round in 0.. {
            if self.login.is_none() {
                self.log_in(&format!("{name}-{round}")).await;
            }
            for _ in (0..random(1..=10)).take_while(|_| !clients::is_over()) {
                sleep(random_ms(1..=600)).await;
                if one_in(2) { self.call_with_key().await } else { self.call_without_key().await }
            }
            if let Some(user) = self.login.as_ref().map(|login| login.user.clone()) {
                while !self.check_user(Some(&user)).await {}
                if logs_out {
                    self.log_out().await;
                }
            }
            if clients::is_over() {
                return;
            }
        }
    }

    async fn log_in(&mut self, subject: &str) {
        let (token, user) = provider::issue_token(subject);
        let body = format!(r#"{{"token":"{token}"}}"#);
        let Some(answer) = self.ask(self.settings.draw_replica(), Method::POST, "/v1/login", body).await else {
            return;
        };
        if !matches!(ledger::parse::<Reply<String>>(answer.body()), Reply::Ok(named) if named == user) {
            fail(&format!("the login of {user} was answered with {:?}", answer.body()));
        }
        let cookies = answer.headers().get_all(SET_COOKIE).iter();
        let mut cookies = cookies.filter_map(|cookie| cookie.to_str().ok()?.split(';').next());
        let cookie = cookies.find(|cookie| cookie.starts_with(STORED));
        self.login = cookie.map(|cookie| Login { user, cookie: cookie.to_owned() });
        count("logins", self.login.is_some().into());
    }

    /// Logs out, and checks that the cookie is worthless then.
    async fn log_out(&mut self) {
        while self.ask(self.settings.draw_replica(), Method::POST, "/v1/logout", String::new()).await.is_none() {}
        while !self.check_user(None).await {}
        self.login = None;
        count("logouts", 1);
    }

    /// Checks whom a replica takes the browser for. Returns false if the replica doesn't answer.
    async fn check_user(&mut self, expected: Option<&str>) -> bool {
        let (at, before) = (self.settings.draw_replica(), ledger::seen());
        // A replica that lags behind still accepts a login that has ended. The query makes it catch up.
        let query = self.ask(at, Method::GET, "/v1/query/values?ending=Success", String::new()).await;
        let Some(answer) = query else { return false };
        let Reply::Ok(values) = ledger::parse(answer.body()) else { fail("a query has returned an error") };
        ledger::on_read(before, values);
        let Some(answer) = self.ask(at, Method::GET, "/v1/user", String::new()).await else { return false };
        match ledger::parse::<Reply<Option<String>>>(answer.body()) {
            Reply::Ok(user) if user.as_deref() == expected => true,
            other => fail(&format!("a browser's user is {other:?} instead of {expected:?}")),
        }
    }

    fn begin_write(&self, padding: u64) -> Write {
        ledger::begin_write(self.login.as_ref().map(|login| login.user.clone()), padding)
    }

    /// Makes a call that must not be repeated.
    async fn call_without_key(&mut self) {
        let write = self.begin_write(limits::draw_padding());
        if let Attempt::Trapped(why) | Attempt::Refused(why) = self.call(&write, false).await {
            write.on_refusal(&why);
        }
    }

    /// Repeats a call until the service has handled it, and sometimes once more.
    async fn call_with_key(&mut self) {
        let write = self.begin_write(0);
        loop {
            match self.call(&write, true).await {
                Attempt::Answered if one_in(4) => count("repeated_calls", 1),
                Attempt::Answered | Attempt::Trapped(_) => return,
                Attempt::Refused(_) | Attempt::Unknown => sleep(random_ms(100..=500)).await,
            }
        }
    }

    async fn call(&mut self, write: &Write, has_key: bool) -> Attempt {
        let mut request = Request::post("/v1/call/add");
        if has_key {
            request = request.header("idempotency-key", write.id);
        }
        let Some(answer) = self.send(self.settings.draw_replica(), request, write.arguments()).await else {
            return Attempt::Unknown;
        };
        let Ok(Failed { failed: Failure { message, reason } }) = serde_json::from_slice(answer.body()) else {
            write.on_reply(answer.body());
            count("http_calls", 1);
            return Attempt::Answered;
        };
        match ErrorReason::from_str_name(&format!("ERROR_REASON_{reason}")) {
            Some(ErrorReason::ModuleTrapped) => {
                write.on_trap(&message);
                Attempt::Trapped(message)
            }
            Some(reason) if limits::promises_no_effect(reason) => Attempt::Refused(message),
            _ => Attempt::Unknown,
        }
    }

    /// Sends a request. Returns None, after a pause, unless the status is 200.
    async fn ask(&mut self, at: usize, method: Method, path: &str, body: String) -> Option<Response<Bytes>> {
        let answer = self.send(at, Request::builder().method(method).uri(path), body).await;
        let answer = answer.filter(|answer| answer.status() == StatusCode::OK);
        if answer.is_none() {
            sleep(random_ms(100..=500)).await;
        }
        answer
    }

    /// Sends a request with the browser's cookie. Returns None if there is no answer.
    async fn send(&mut self, at: usize, mut request: Builder, body: String) -> Option<Response<Bytes>> {
        let origin = format!("http://{}", client_address(at));
        request = request.header(ORIGIN, &origin);
        if let Some(login) = &self.login {
            request = request.header(COOKIE, &login.cookie);
        }
        let request = request.body(Body::new(Full::<Bytes>::from(body))).expect("all its parts are valid");
        let connect = || SimulatedNetwork(HOST).channel(Endpoint::from_shared(origin).expect("it is a URL"));
        let channel = self.channels.remove(&at).unwrap_or_else(connect);
        let answer = async {
            let (head, body) = channel.clone().oneshot(request).await.ok()?.into_parts();
            Some(Response::from_parts(head, body.collect().await.ok()?.to_bytes()))
        };
        let answer = timeout(ANSWER_MAX, answer).await.ok()??;
        if matches!(answer.status().as_u16(), 400 | 403 | 404) {
            fail(&format!("a browser's request is rejected: {:?}", answer.body()));
        }
        self.channels.insert(at, channel);
        Some(answer)
    }
}
