//! The native functions behind `cx` (`runtime/context.js`). Also converts fetch responses, webhooks and login profiles
//! to JavaScript values.

use std::time::Duration;

use serde::Serialize;
use serde_json::{json, value::RawValue};
use service::{Answer, Context, Later, Profile, Response, TimerId, User, Webhook};

use crate::{
    binding::{Arguments, add_functions},
    call::{with_accounts, with_context, with_entry},
    js::{Kind, Result, Thrown, Value},
    literals,
    request::request,
};

/// The method call that a timer makes when it fires, as JSON: `{"METHOD": ARGUMENTS}`.
#[derive(Serialize)]
#[serde(transparent)]
struct TimerCall(Box<RawValue>);

impl Later for TimerCall {}

pub(crate) fn install(native: &Value) {
    add_functions(
        native,
        &[
            (c"user", |_| with_context(|cx| cx.user().as_ref().map(User::as_str).into())),
            (c"visitor", |_| with_context(|cx| cx.visitor().as_ref().map(User::as_str).into())),
            (c"caller", |_| with_context(|cx| cx.caller().as_deref().into())),
            (c"id", id),
            (c"emit", emit),
            (c"after", after),
            (c"every", every),
            (c"at", at),
            (c"fetch", fetch),
            (c"isSecretLiteral", |arguments| Ok(literals::find(arguments.get(0)).is_some().into())),
            (c"cancel", cancel),
            (c"answerHeader", answer_header),
            (c"formField", form_field),
            (c"findAccount", find_account),
            (c"deleteAccount", delete_account),
            (c"freeName", free_name),
            (c"passwordCode", password_code),
        ],
    );
}

/// Reads argument `at` as a duration in milliseconds. Negative values are clamped to 0.
fn duration(arguments: &Arguments<'_>, at: usize) -> Result<Duration> {
    Ok(Duration::from_micros((arguments.number(at)? * 1_000.0) as u64))
}

fn raw_json(text: &str) -> Result<Box<RawValue>> {
    RawValue::from_string(text.to_owned()).map_err(|error| Thrown::type_error(error.to_string()))
}

fn id(_: &Arguments<'_>) -> Result<Value> {
    let id = with_context(|cx| cx.has_entropy().then(|| cx.id()))?;
    Ok(id.ok_or_else(|| Thrown::type_error("a query can't create an id: use a request"))?.as_str().into())
}

fn emit(arguments: &Arguments<'_>) -> Result<Value> {
    let (topic, event) = (arguments.text(0)?, arguments.text(1)?);
    with_context(|cx| cx.emit_json(&topic, &event)).map(|()| Value::UNDEFINED)
}

fn after(arguments: &Arguments<'_>) -> Result<Value> {
    set_timer(arguments, duration(arguments, 0)?, |cx, delay, call| Ok(cx.after(delay, call)))
}

fn every(arguments: &Arguments<'_>) -> Result<Value> {
    set_timer(arguments, duration(arguments, 0)?, |cx, period, call| Ok(cx.every(period, call)))
}

fn at(arguments: &Arguments<'_>) -> Result<Value> {
    set_timer(arguments, arguments.text(0)?, |cx, schedule, call| cx.at(&schedule, call))
}

fn fetch(arguments: &Arguments<'_>) -> Result<Value> {
    set_timer(arguments, request(arguments.get(0))?, |cx, request, call| Ok(cx.fetch(request, call)))
}

/// Schedules a timer with `set`. The script's second argument is the [`TimerCall`]. Returns the id `NUMBER@DUE_US`.
fn set_timer<T>(
    arguments: &Arguments<'_>,
    when: T,
    set: fn(&mut Context<'_>, T, TimerCall) -> std::result::Result<TimerId, String>,
) -> Result<Value> {
    let call = TimerCall(raw_json(&arguments.text(1)?)?);
    let timer = json!(with_entry("set timers or fetch", |cx| set(cx, when, call))?.map_err(Thrown::type_error)?);
    Ok(format!("{}@{}", timer["number"], timer["due_us"]).as_str().into())
}

fn cancel(arguments: &Arguments<'_>) -> Result<Value> {
    let id = arguments.text(0)?;
    let timer = id.split_once('@').and_then(|(number, due_us)| {
        let timer = json!({ "number": number.parse::<u64>().ok()?, "due_us": due_us.parse::<i64>().ok()? });
        serde_json::from_value(timer).ok()
    });
    let timer = timer.ok_or_else(|| Thrown::type_error(format!("{id:?} isn't the id of a timer")))?;
    with_entry("cancel timers", |cx| cx.cancel(timer).into())
}

/// Converts an object to name-value pairs of strings, skipping undefined properties. Null or undefined yields no pairs.
fn pairs(object: &Value) -> Result<Vec<(String, String)>> {
    let entries = if object.is_nullish() { Vec::new() } else { object.entries()? };
    let defined = entries.into_iter().filter(|(_, value)| value.kind() != Kind::Undefined);
    defined.map(|(name, value)| Ok((name, value.to_text()?.into_owned()))).collect()
}

fn object<const N: usize>(properties: [(&str, Value); N]) -> Value {
    let object = Value::object();
    properties.into_iter().for_each(|(name, value)| object.set(name, value));
    object
}

fn pair_list(pairs: impl Iterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> Value {
    Value::array(pairs.map(|(name, value)| Value::array(vec![name.as_ref().into(), value.as_ref().into()])).collect())
}

/// Returns the HTTP response of the fetch whose callback is running, as a JavaScript object.
pub(crate) fn answer(cx: &Context<'_>) -> Value {
    let answer = Answer::read(cx.fetched().unwrap_or_default());
    object([
        ("status", answer.status().map(f64::from).into()),
        ("error", answer.success().err().as_deref().into()),
        ("mayHaveArrived", answer.may_have_arrived().into()),
        ("body", answer.body().into()),
    ])
}

fn answer_header(arguments: &Arguments<'_>) -> Result<Value> {
    let name = arguments.text(0)?.to_ascii_lowercase();
    with_context(|cx| Answer::read(cx.fetched().unwrap_or_default()).header(&name).into())
}

pub(crate) fn webhook(webhook: &Webhook) -> Value {
    object([
        ("method", webhook.verb().into()),
        ("isSigned", webhook.is_signed().into()),
        ("headers", pair_list(webhook.headers())),
        ("parameters", pair_list(webhook.parameters())),
        ("body", webhook.body().into()),
    ])
}

fn form_field(arguments: &Arguments<'_>) -> Result<Value> {
    Ok(Webhook::post(arguments.bytes(0)?).field(&arguments.text(1)?).as_deref().into())
}

/// Converts the response that `runtime/http.js` has built from a webhook handler's outcome. The inner `Err` means that
/// the handler refused the call.
pub(crate) fn webhook_response(given: &Value) -> Result<std::result::Result<Response, Response>> {
    let body = given.get("body")?.as_bytes().unwrap_or_default();
    let mut headers = pairs(&given.get("headers")?)?;
    let media_type = headers.iter().position(|(name, _)| name.eq_ignore_ascii_case("content-type"));
    let mut response = match media_type {
        Some(at) => Response::new(&headers.remove(at).1, body),
        None => match String::from_utf8(body) {
            Ok(text) => text.into(),
            Err(error) => Response::new("application/octet-stream", error.into_bytes()),
        },
    };
    response.status = given.get("status")?.as_number().map(|status| status as u16);
    let response = headers.iter().fold(response, |response, (name, value)| response.with_header(name, value));
    Ok(if given.get("isRefused")?.is_true() { Err(response) } else { Ok(response) })
}

/// Converts a profile for `loggedIn`. `claims` and `scopes` are JSON, which runtime/admission.js parses.
pub(crate) fn profile(profile: Profile) -> Value {
    object([
        ("name", profile.name.as_deref().into()),
        ("email", profile.email.as_deref().into()),
        ("isEmailVerified", profile.is_email_verified.into()),
        ("groups", Value::array(profile.groups.iter().map(|group| group.as_str().into()).collect())),
        ("claims", json!(profile.claims).to_string().as_str().into()),
        ("scopes", json!(profile.scopes).to_string().as_str().into()),
    ])
}

fn find_account(arguments: &Arguments<'_>) -> Result<Value> {
    with_accounts(|accounts| Ok(accounts.borrow().find(&arguments.text(0)?).as_ref().map(User::as_str).into()))
}

fn delete_account(arguments: &Arguments<'_>) -> Result<Value> {
    let user = User::from(&*arguments.text(0)?);
    with_accounts(|accounts| with_entry("change accounts", |_| accounts.borrow_mut().delete(&user).into()))
}

fn free_name(arguments: &Arguments<'_>) -> Result<Value> {
    let name = arguments.text(0)?;
    with_accounts(|accounts| with_entry("change accounts", |_| accounts.borrow_mut().free_name(&name).into()))
}

/// Implements `passwordCode(user, validMs)`. Returns `{code}`, or `{error}` if the request is rejected.
fn password_code(arguments: &Arguments<'_>) -> Result<Value> {
    let (user, valid) = (User::from(&*arguments.text(0)?), duration(arguments, 1)?);
    let code = with_accounts(|accounts| {
        with_entry("change accounts", |cx| accounts.borrow_mut().password_code(cx, &user, valid))
    })?;
    Ok(match code {
        Ok(code) => object([("code", code.as_str().into())]),
        Err(error) => object([("error", error.as_str().into())]),
    })
}
