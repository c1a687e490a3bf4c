//! A JSON API with its own login, to test routes in Rust. `tests/e2e/tests/routes/notes.mjs` has it on Hono.
#![forbid(unsafe_code)]

use serde::{Deserialize, Serialize};
use serde_json::json;
use service::{Context, HttpRequest, Response, service, sql};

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
    fn from(why: String) -> Self {
        Self(400, why)
    }
}

type Result<T = Response> = std::result::Result<T, Failure>;

fn fail<T>(status: u16, error: &str) -> Result<T> {
    Err(Failure(status, error.to_owned()))
}

#[service(
    app = "notes",
    schema = 1,
    tables = "migrations",
    routes(paths = ["/api"], passwords = ["password"], signed = ["/api/paid"])
)]
impl Notes {
    #[routes]
    fn read(&self, cx: &mut Context, request: HttpRequest) -> Result {
        let segments = request.segments();
        Ok(match Vec::from_iter(segments.iter().map(String::as_str))[1..] {
            ["me"] => Response::json(&json!({ "id": me(&request)?, "token": token(&request) })),
            ["hello", name] => {
                let tags = request.parameters().filter(|(name, _)| name == "tag").map(|(_, tag)| tag);
                let user =
                    cx.user().or(cx.visitor()).and_then(|user| Some(user.as_str().split_once(':')?.0.to_owned()));
                Response::json(&json!({ "name": name, "tags": Vec::from_iter(tags), "user": user, "id": cx.id() }))
                    .with_header("set-cookie", "a=1")
                    .with_header("set-cookie", "b=2")
            }
            ["notes"] => {
                let texts: Vec<String> = sql!("select text from note where user = ?", me(&request)?).fetch_all()?;
                Response::json(&texts).with_header("x-total-count", &texts.len().to_string())
            }
            ["notes", id, "file"] => {
                let file: Vec<u8> = sql!("select file from note where id = ?", own(&request, id)?).fetch_one()?;
                Response::new("image/jpeg", file)
            }
            _ => fail(404, "no such path")?,
        })
    }

    #[routes]
    fn write(&mut self, cx: &mut Context, request: HttpRequest) -> Result {
        let segments = request.segments();
        match (request.verb(), &Vec::from_iter(segments.iter().map(String::as_str))[1..]) {
            ("POST", ["users"]) => return sign_up(cx, request.json()?),
            ("POST", ["login"]) => return log_in(cx, request.json()?),
            ("POST", ["notes"]) => return add_note(cx, me(&request)?, &request.json::<Note>()?.text),
            ("POST", ["paid"]) => return Ok(Response::json(&cx.user())),
            ("PATCH", ["notes", id]) => {
                sql!("update note set text = ? where id = ?", request.json::<Note>()?.text, own(&request, id)?)
                    .execute()?
            }
            ("DELETE", ["notes", id]) => sql!("delete from note where id = ?", own(&request, id)?).execute()?,
            ("PUT", ["notes", id, "file"]) => attach(own(&request, id)?, request.body())?,
            ("POST", ["notes", id, "file"]) => {
                let file = request.parts()?.into_iter().find(|part| part.name == "file");
                attach(own(&request, id)?, file.map_or_else(|| fail(422, "no file"), Ok)?.bytes)?
            }
            _ => fail(404, "no such path")?,
        };
        Ok(Response::default().with_status(204))
    }
}

fn sign_up(cx: &Context, Login { name, password }: Login) -> Result {
    if password.len() < 8 {
        return fail(422, "the password is too short");
    }
    match sql!("insert or ignore into user (name, hash) values (?, ?)", name, cx.hash_password(&password)).execute()? {
        0 => fail(409, "the name is taken"),
        _ => Ok(Response::json(&json!({ "name": name })).with_status(201)),
    }
}

fn log_in(cx: &mut Context, Login { name, password }: Login) -> Result {
    let row: Option<(i64, String)> = sql!("select id, hash from user where name = ?", name).fetch_optional()?;
    let Some((id, _)) = row.filter(|(_, hash)| cx.check_password(&password, hash)) else {
        sql!("update user set failures = failures + 1 where name = ?", name).execute()?;
        cx.keep_changes();
        return fail(401, "wrong name or password");
    };
    let token = cx.new_token();
    sql!("insert into token values (?, ?)", token, id).execute()?;
    Ok(Response::json(&json!({ "token": token })))
}

fn add_note(cx: &mut Context, user: i64, text: &str) -> Result {
    let id: i64 = sql!("insert into note (user, text) values (?, ?) returning id", user, text).fetch_one()?;
    if text == "bug" {
        cx.log("a bug after the write");
        return fail(500, "a bug");
    }
    if text == "cookie" {
        return Ok(Response::default().with_header("set-cookie", "replicator-login=a"));
    }
    Ok(Response::json(&json!({ "id": id })).with_status(201).with_header("location", &format!("/api/notes/{id}")))
}

fn attach(note: i64, file: &[u8]) -> Result<u64> {
    Ok(sql!("update note set file = ? where id = ?", file, note).execute()?)
}

fn token(request: &HttpRequest) -> Option<&str> {
    Some(request.header("authorization")?.split_once(' ')?.1)
}

fn me(request: &HttpRequest) -> Result<i64> {
    let user = sql!("select user from token where token = ?", token(request)).fetch_optional()?;
    user.map_or_else(|| fail(401, "log in first"), Ok)
}

fn own(request: &HttpRequest, id: &str) -> Result<i64> {
    let note = sql!("select id from note where id = ? and user = ?", id, me(request)?).fetch_optional()?;
    note.map_or_else(|| fail(404, "no such note"), Ok)
}
