//! The native side of `runtime/routes.js`: converts requests and responses, and provides the functions of
//! `RouteContext`.

use service::{
    HttpRequest, Response,
    http::{form, wire::ResponseHead},
};

use crate::{
    binding::{Arguments, add_functions},
    call::with_context,
    js::{Kind, Result, Thrown, Value},
};

pub(crate) fn install(native: &Value) {
    add_functions(
        native,
        &[
            (c"resolvePassword", resolve_password),
            (c"newToken", |_| Ok(with_context(|cx| cx.try_new_token())?.map_err(Thrown::type_error)?.as_str().into())),
            (c"keepChanges", |_| with_context(|cx| cx.keep_changes()).map(|()| Value::UNDEFINED)),
            (c"parseMultipart", parse_multipart),
        ],
    );
}

/// Returns `[verb, url, headers, body]`. The headers are lines, which the script parses only if it reads them.
pub(crate) fn request(request: &HttpRequest) -> Value {
    let lines: String = request.headers().flat_map(|(name, value)| ["\n", name, ":", value]).skip(1).collect();
    let body = Some(request.body()).filter(|body| !body.is_empty());
    Value::array(vec![request.verb().into(), request.url().as_str().into(), lines.as_str().into(), body.into()])
}

/// Converts `[status, headers, body]`. The headers are lines, and the body is a string, bytes or null.
pub(crate) fn response(given: &Value) -> Result<Response> {
    let [status, lines, body] = &given.elements()?[..] else { return Err(Thrown::type_error("no response")) };
    let lines = lines.to_text()?;
    let headers = lines.split('\n').filter_map(|line| line.split_once(':'));
    let head = ResponseHead {
        status: status.as_number().unwrap_or_default() as u16,
        headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        ..ResponseHead::default()
    };
    let body = match body.kind() {
        Kind::String => body.to_text()?.into_owned().into_bytes(),
        _ => body.as_bytes().unwrap_or_default(),
    };
    Ok(Response::of(head, body))
}

/// Implements `resolvePassword(password, hash?)`. An error is logged too, because the script may catch it.
fn resolve_password(arguments: &Arguments<'_>) -> Result<Value> {
    let (password, hash) = (arguments.text(0)?, (arguments.all.len() > 1).then(|| arguments.text(1)).transpose()?);
    let resolved = with_context(|cx| cx.resolve_password(&password, hash.as_deref()).inspect_err(|why| cx.log(why)))?;
    Ok(resolved.map_err(Thrown::type_error)?.as_deref().into())
}

/// Implements `parseMultipart(contentType, body)`. Returns `[name, fileName, type, bytes]` for each part.
fn parse_multipart(arguments: &Arguments<'_>) -> Result<Value> {
    let body = arguments.bytes(1)?;
    let part = |form::Part { name, file_name, media_type, content }| {
        let (file_name, media_type) = (file_name.as_deref().into(), media_type.as_deref().into());
        Value::array(vec![name.as_str().into(), file_name, media_type, body[content].into()])
    };
    Ok(Value::array(
        form::parts(&arguments.text(0)?, &body).map_err(Thrown::type_error)?.into_iter().map(part).collect(),
    ))
}
