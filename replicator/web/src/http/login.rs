//! Handlers for `/v1/login`, `/v1/logout` and `/v1/user`.

use std::collections::HashMap;

use bytes::Bytes;
use replicator_types::User;
use serde::Deserialize;
use serde_json::json;
use tonic::{
    Code, Status,
    body::Body,
    codegen::http::{
        Extensions, HeaderMap, StatusCode, Uri,
        header::{HeaderValue, LOCATION, SET_COOKIE},
        request::Parts,
    },
};

use super::{
    HttpApi,
    answer::{HttpError, HttpResponse, json_answer},
    arguments::{arguments_in, pairs},
    body::{SMALL_BODY_BYTES, read},
    notice::{Notice, is_opened_by_person},
};
use crate::{
    DEADLINE,
    access::ApiPath,
    browsers::FromPage,
    memory::memory_of,
    site::Site,
    users::{FailedLogin, LoginLink, ProviderAnswer, form},
};

/// The body of `POST /v1/login`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Login {
    /// The token of an OpenID Connect provider. Without one, the browser gets a new login secret.
    token: Option<String>,
}

impl HttpApi {
    /// Handles `POST /v1/login`: sets the login cookie, and responds with the user.
    pub(super) async fn log_in(&self, parts: &Parts, body: Body) -> Result<HttpResponse, HttpError> {
        self.check_address(&parts.extensions)?;
        let memory = memory_of(&parts.extensions);
        let login = arguments_in(&read(body, SMALL_BODY_BYTES, DEADLINE, &memory).await?, false, &memory)?;
        let login: Login = serde_json::from_str(&login)
            .map_err(|error| HttpError::invalid(StatusCode::BAD_REQUEST, format!("the body: {error}")))?;
        let site = self.users.site(&parts.headers);
        let (user, cookies) = self.users.log_in(login.token.as_deref(), &site, self.node.environment.random()).await?;
        Ok(with_cookies(user_answer(Some(&user)), cookies))
    }

    /// Handles `GET /v1/login`: redirects the browser to the provider, or completes the login when the browser returns.
    pub(super) async fn redirect_login(&self, parts: &Parts) -> Result<HttpResponse, HttpError> {
        let parameters: HashMap<String, Option<String>> = pairs(parts.uri.query().unwrap_or_default()).collect();
        let given = |name: &str| parameters.get(name).and_then(Option::as_deref);
        let (headers, random) = (&parts.headers, self.node.environment.random());
        let site = self.users.site(headers);
        let answer = ProviderAnswer {
            code: given("code"),
            state: given("state"),
            iss: given("iss"),
            error: given("error"),
            error_description: given("error_description"),
        };
        let redirected = if answer.code.is_some() || answer.error.is_some() {
            self.users.end_login(answer, headers, &site, random).await
        } else {
            let (issuer, then, prompt) = (given("issuer"), given("then").unwrap_or("/"), given("prompt"));
            let begun = self.users.begin_login(LoginLink { issuer, then, prompt }, headers, &site, random).await;
            begun.map_err(|reason| FailedLogin { reason, pending: None })
        };
        match redirected {
            Ok(redirect) => Ok(with_cookies(redirect_to(&redirect.to)?, redirect.cookies)),
            Err(failed) if failed.is_silent() => redirect_to(&site.path_of(failed.then())),
            // A logged-in browser has reopened the callback URL, for example from its history.
            Err(failed)
                if answer.code.is_some() && !failed.is_refusal() && self.users.is_logged_in(headers, &site).await =>
            {
                redirect_to(&site.path_of(failed.then()))
            }
            Err(failed) if is_opened_by_person(headers) => {
                // A user who was denied access can only try another account, so make the provider prompt for one.
                let cookies = self.users.ask_next_person(&site).filter(|_| failed.is_refusal());
                Ok(with_cookies(failure_page(&failed, answer.error, &site), cookies.into_iter().collect()))
            }
            Err(failed) => Err(failed.reason.into()),
        }
    }

    /// Returns the redirect that renews the expired login of a browser that opens `uri`. None if no renewal is due.
    pub async fn renew_login(&self, uri: &Uri, headers: &HeaderMap) -> Option<HttpResponse> {
        if ApiPath::of(uri.path()).is_some_and(|path| path.name == "/v1/login") {
            return None;
        }
        let random = || self.node.environment.random();
        let redirect = self.users.renew_login(uri.path_and_query()?.as_str(), headers, random).await?;
        Some(with_cookies(redirect_to(&redirect.to).ok()?, redirect.cookies))
    }

    /// Ends the login of a browser, and deletes its cookies.
    pub(super) async fn log_out(&self, parts: &Parts) -> Result<HttpResponse, HttpError> {
        let site = self.users.site(&parts.headers);
        Ok(with_cookies(user_answer(None), self.users.log_out(&parts.headers, &site).await?))
    }

    /// If `public_url` is set, rejects logins from pages of other origins, because the browser wouldn't send the
    /// resulting cookie to `public_url`.
    fn check_address(&self, extensions: &Extensions) -> Result<(), Status> {
        let Some(url) = &self.node.config().access.public_url else { return Ok(()) };
        match extensions.get::<FromPage>() {
            Some(FromPage(origin)) if origin != url.origin() => {
                Err(Status::permission_denied(format!("logins belong to the pages at {url}: open that address")))
            }
            _ => Ok(()),
        }
    }
}

/// Renders the HTML page for a failed login. `error` is the provider's OAuth error code.
fn failure_page(failed: &FailedLogin, error: Option<&str>, site: &Site) -> HttpResponse {
    let (FailedLogin { reason, pending }, then) = (failed, failed.then());
    let (title, text) = match error {
        Some("access_denied") if pending.is_some() => {
            ("You haven't logged in", "The login was cancelled, or the provider doesn't permit it")
        }
        _ if reason.code() == Code::Unavailable => ("You can't log in right now", reason.message()),
        _ => ("You haven't logged in", reason.message()),
    };
    let mut query = vec![("then", then)];
    query.extend(pending.as_ref().map(|login| ("issuer", login.issuer.as_str())));
    let [again, back] = [site.path_of(&format!("/v1/login?{}", form(&query))), site.path_of(then)];
    Notice { title, text, links: &[("Log in again", &again), ("Back", &back)] }
        .answer(HttpError::from(reason.clone()).status)
}

fn redirect_to(url: &str) -> Result<HttpResponse, HttpError> {
    let location = HeaderValue::from_bytes(url.as_bytes())
        .map_err(|_| Status::internal("the address has characters that no URL has"))?;
    let mut answer = json_answer(StatusCode::SEE_OTHER, Bytes::new());
    answer.headers_mut().insert(LOCATION, location);
    Ok(answer)
}

fn with_cookies(mut answer: HttpResponse, cookies: Vec<HeaderValue>) -> HttpResponse {
    for cookie in cookies {
        answer.headers_mut().append(SET_COOKIE, cookie);
    }
    answer
}

/// Builds the response `{"ok": NAME}`, with `null` if there is no user.
pub(super) fn user_answer(user: Option<&User>) -> HttpResponse {
    json_answer(StatusCode::OK, json!({ "ok": user.map(User::as_str) }).to_string())
}
