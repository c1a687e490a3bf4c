//! A JSON API with its own login, to test routes in Rust. `tests/e2e/tests/routes/notes.mjs` has it on Hono.
#![forbid(unsafe_code)]

use std::{future::pending, hint::black_box};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;
use service::{HttpRequest, Response, Route, service, sql};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Notes {}

#[derive(Deserialize)]
struct Login {
    name: String,
    password: String,
}

#[derive(Deserialize)]
struct Note {
    text: String,
}

/// The response to a request that has failed.
struct Failure(u16, String);

impl From<Failure> for Response {
    fn from(Failure(status, error): Failure) -> Self {
        Self::json(&json!({ "error": error })).with_status(status)
    }
}

impl From<sql::Error> for Failure {
    fn from(error: sql::Error) -> Self {
        Self(500, error.to_string())
    }
}

impl From<String> for Failure {
    fn from(refusal: String) -> Self {
        Self(409, refusal)
    }
}

type Result<T = Response, E = Failure> = std::result::Result<T, E>;

fn fail<T>(status: u16, error: &str) -> Result<T> {
    Err(Failure(status, error.to_owned()))
}

#[service(app = "notes", schema = 1, tables = "migrations", routes(paths = ["/api", "/v1/notes"], signed = ["/api/paid"]))]
impl Notes {
    #[internal]
    fn find_user(&self, name: String) -> Result<Option<(i64, String)>, String> {
        Ok(sql!("select id, hash from user where name = ?", name).fetch_optional()?)
    }

    #[internal]
    fn user_of(&self, hash: String) -> Result<Option<i64>, String> {
        Ok(sql!("select user from token where hash = ?", hash).fetch_optional()?)
    }

    #[internal]
    fn credit(&self, user: i64) -> Result<i64, String> {
        Ok(sql!("select credit from user where id = ?", user).fetch_one()?)
    }

    #[internal]
    fn add_user(&mut self, name: String, hash: String) -> Result<i64, String> {
        let id = sql!("insert or ignore into user (name, hash) values (?, ?) returning id", name, hash);
        id.fetch_optional()?.ok_or_else(|| "the name is taken".to_owned())
    }

    #[internal]
    fn add_token(&mut self, hash: String, user: i64) -> Result<u64, String> {
        Ok(sql!("insert into token values (?, ?)", hash, user).execute()?)
    }

    #[internal]
    fn drop_token(&mut self, hash: String) -> Result<u64, String> {
        Ok(sql!("delete from token where hash = ?", hash).execute()?)
    }

    #[internal]
    fn add_note(&mut self, user: i64, text: String) -> Result<i64, String> {
        let id = insert_note(user, &text)?;
        if text == "spam" { Err("no spam".to_owned()) } else { Ok(id) }
    }

    #[internal]
    fn edit_note(&mut self, user: i64, id: String, text: String) -> Result<u64, String> {
        Ok(sql!("update note set text = ? where id = ? and user = ?", text, id, user).execute()?)
    }

    #[internal]
    fn drop_note(&mut self, user: i64, id: String) -> Result<u64, String> {
        Ok(sql!("delete from note where id = ? and user = ?", id, user).execute()?)
    }

    #[internal]
    fn attach(&mut self, user: i64, id: String, file: Vec<u8>) -> Result<u64, String> {
        Ok(sql!("update note set file = ? where id = ? and user = ?", file, id, user).execute()?)
    }

    /// Buys a note. Only the handler checks the credit.
    #[internal]
    fn spend(&mut self, user: i64, text: String) -> Result<i64, String> {
        sql!("update user set credit = credit - 1 where id = ?", user).execute()?;
        Ok(insert_note(user, &text)?)
    }

    /// Adds a note, and returns `length` letters.
    #[internal]
    fn pad(&mut self, user: i64, length: u32) -> Result<String, String> {
        insert_note(user, "padded")?;
        Ok("x".repeat(length as usize))
    }

    #[routes]
    async fn routes(cx: &Route<Self>, request: HttpRequest) -> Result {
        let (segments, request) = (request.segments(), &request);
        let verb = if request.verb() == "HEAD" { "GET" } else { request.verb() };
        match (verb, &Vec::from_iter(segments.iter().map(String::as_str))[1..]) {
            ("POST", ["users"]) => sign_up(cx, parse(request)?).await,
            ("POST", ["login"]) => log_in(cx, parse(request)?).await,
            ("POST", ["paid"]) => Ok(Response::json(&cx.user())),
            ("POST", ["basic", "notes"]) => add_note(cx, basic_user(cx, request).await?, parse(request)?).await,
            ("GET", ["hello", name]) => Ok(hello(cx, request, name)),
            (_, path @ ["me" | "logout" | "notes" | "buy" | "pad" | "mistakes", ..]) => {
                let user = cx.user_of(cx.hash_token(token(request))).await?;
                serve_member(cx, user.map_or_else(|| fail(401, "log in first"), Ok)?, (verb, path), request).await
            }
            _ => fail(404, "no such path"),
        }
    }
}

/// Handles a request of a `user` who has sent a valid token.
async fn serve_member(cx: &Route<Notes>, user: i64, line: (&str, &[&str]), request: &HttpRequest) -> Result {
    cx.scope(user);
    match line {
        ("GET", ["me"]) => Ok(Response::json(&json!({ "id": user, "token": token(request) }))),
        ("POST", ["logout"]) => changed(cx.drop_token(cx.hash_token(token(request))).await?),
        ("GET", ["notes"]) => {
            let texts: Vec<String> = sql!("select text from note where user = ? order by id", user).fetch_all()?;
            Ok(Response::json(&texts).with_header("x-total-count", &texts.len().to_string()))
        }
        ("POST", ["notes"]) => add_note(cx, user, parse(request)?).await,
        ("PATCH", &["notes", id]) => changed(cx.edit_note(user, id.into(), parse::<Note>(request)?.text).await?),
        ("DELETE", &["notes", id]) => changed(cx.drop_note(user, id.into()).await?),
        ("GET", &["notes", id, "file"]) => {
            let file: Vec<u8> = sql!("select file from note where id = ? and user = ?", id, user).fetch_one()?;
            Ok(Response::new("image/jpeg", file))
        }
        ("PUT", &["notes", id, "file"]) => changed(cx.attach(user, id.into(), request.body().into()).await?),
        ("POST", &["notes", id, "file"]) => {
            let parts = request.parts().map_err(|why| Failure(400, why))?;
            let Some(file) = parts.iter().find(|part| part.name == "file") else { return fail(422, "no file") };
            changed(cx.attach(user, id.into(), file.bytes.into()).await?)
        }
        ("POST", ["buy"]) => match cx.credit(user).await? {
            ..=0 => fail(402, "no credit"),
            _ => Ok(created(cx.spend(user, parse::<Note>(request)?.text).await?)),
        },
        ("POST", ["pad"]) => Ok(cx.pad(user, parse(request)?).await?.into()),
        (_, ["mistakes", name]) => make_mistake(cx, user, name).await,
        _ => fail(404, "no such path"),
    }
}

async fn make_mistake(cx: &Route<Notes>, user: i64, name: &str) -> Result {
    match name {
        "write" => return Ok(created(insert_note(user, name)?)),
        "read" => _ = sql!("select credit from user where id = ?", user).fetch_one::<i64>()?,
        "request" => _ = cx.add_note(user, "first".into()).await?,
        "wait" => pending().await,
        "loop" => while black_box(true) {},
        _ => {}
    }
    Ok(created(cx.spend(user, name.into()).await?))
}

fn hello(cx: &Route<Notes>, request: &HttpRequest, name: &str) -> Response {
    let tags = Vec::from_iter(request.parameters().filter(|(name, _)| name == "tag").map(|(_, tag)| tag));
    let user = cx.user().or(cx.visitor()).and_then(|user| Some(user.as_str().split_once(':')?.0.to_owned()));
    Response::json(&json!({ "name": name, "tags": tags, "user": user, "address": cx.address(), "id": cx.id() }))
        .with_header("set-cookie", "a=1")
        .with_header("set-cookie", "b=2")
}

async fn sign_up(cx: &Route<Notes>, Login { name, password }: Login) -> Result {
    if password.len() < 8 || password == "password123" {
        return fail(400, "the password is too weak");
    }
    let id = cx.add_user(name, cx.hash_password(&password).await).await?;
    Ok(Response::json(&json!({ "id": id })).with_status(201))
}

async fn log_in(cx: &Route<Notes>, login: Login) -> Result {
    let user = check_login(cx, login).await?;
    let (token, hash) = cx.new_token();
    cx.add_token(hash, user).await?;
    Ok(Response::json(&json!({ "token": token })).with_header("set-cookie", &format!("sid={token}; Path=/")))
}

/// Returns the id of the user with this name and password.
async fn check_login(cx: &Route<Notes>, Login { name, password }: Login) -> Result<i64> {
    match cx.find_user(name).await? {
        Some((id, hash)) if cx.check_password(&password, &hash).await => Ok(id),
        _ => fail(401, "wrong name or password"),
    }
}

/// Returns the id of the user whose credentials the request has in the scheme Basic.
async fn basic_user(cx: &Route<Notes>, request: &HttpRequest) -> Result<i64> {
    let credentials = String::from_utf8(BASE64_STANDARD.decode(token(request)).unwrap_or_default()).unwrap_or_default();
    let (name, password) = credentials.split_once(':').unwrap_or_default();
    check_login(cx, Login { name: name.into(), password: password.into() }).await
}

async fn add_note(cx: &Route<Notes>, user: i64, Note { text }: Note) -> Result {
    let id = cx.scope(user).add_note(user, text.clone()).await?;
    assert!(text != "bug", "a bug after the write");
    if text == "cookie" {
        return Ok(Response::default().with_header("set-cookie", "replicator-login=a"));
    }
    let stored: Option<String> = sql!("select text from note where id = ?", id).fetch_optional()?;
    let response = Response::json(&json!({ "id": id, "stored": stored })).with_status(201);
    Ok(response.with_header("location", &format!("/api/notes/{id}")))
}

fn insert_note(user: i64, text: &str) -> Result<i64, sql::Error> {
    sql!("insert into note (user, text) values (?, ?) returning id", user, text).fetch_one()
}

fn created(id: i64) -> Response {
    Response::json(&json!({ "id": id })).with_status(201)
}

fn changed(rows: u64) -> Result {
    if rows == 0 { fail(404, "no such note") } else { Ok(Response::default().with_status(204)) }
}

fn parse<T: DeserializeOwned>(request: &HttpRequest) -> Result<T> {
    request.json().map_err(|why| Failure(400, why))
}

/// Returns the cookie `sid`, or else the credentials in the header `Authorization`.
fn token(request: &HttpRequest) -> &str {
    let cookie = request.header("cookie").and_then(|line| line.split("; ").find_map(|pair| pair.strip_prefix("sid=")));
    cookie.or_else(|| Some(request.header("authorization")?.split_once(' ')?.1)).unwrap_or_default()
}
