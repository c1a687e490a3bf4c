//! The functions that the globals in `runtime/globals` need, and a few for the rest of the runtime.

use std::cell::RefCell;

use sha2::{Digest as _, Sha256, Sha384, Sha512};
use url::{Url, quirks};

use crate::{
    binding::{Arguments, add_functions},
    call::{self, Phase},
    faults,
    js::{Result, Thrown, Value, context},
    quickjs::engine_module_variables,
};

thread_local! {
    /// The lines that were logged in a build or a test.
    static LOGS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn install(native: &Value) {
    add_functions(
        native,
        &[
            (c"log", log),
            (c"randomBytes", call::random_bytes),
            (c"encodeUtf8", |arguments| Ok(arguments.text(0)?.as_bytes().into())),
            (c"decodeUtf8", decode_utf8),
            (c"digest", digest),
            (c"parseUrl", parse_url),
            (c"changeUrl", change_url),
            (c"location", |_| Ok(faults::location().as_deref().into())),
            // SAFETY: the context is valid, and the result is a new array.
            (c"moduleVariables", |_| unsafe { Value::checked(engine_module_variables(context())) }),
        ],
    );
}

pub(crate) fn take_logs() -> Vec<String> {
    LOGS.take()
}

fn log(arguments: &Arguments<'_>) -> Result<Value> {
    let line = arguments.text(0)?;
    match call::phase() {
        Phase::Build | Phase::Tool => LOGS.with_borrow_mut(|logs| logs.push(line.into_owned())),
        // `rsm_init` has no output.
        _ => drop(call::try_with_context(|cx| cx.log(&line))),
    }
    Ok(Value::UNDEFINED)
}

fn decode_utf8(arguments: &Arguments<'_>) -> Result<Value> {
    let bytes = arguments.bytes(0)?;
    match str::from_utf8(&bytes) {
        Ok(text) => Ok(text.into()),
        Err(_) if arguments.get(1).is_true() => Err(Thrown::type_error("the bytes aren't valid UTF-8")),
        Err(_) => Ok((&*String::from_utf8_lossy(&bytes)).into()),
    }
}

fn digest(arguments: &Arguments<'_>) -> Result<Value> {
    let bytes = arguments.bytes(1)?;
    match &*arguments.text(0)? {
        "SHA-256" => Ok(Sha256::digest(bytes)[..].into()),
        "SHA-384" => Ok(Sha384::digest(bytes)[..].into()),
        "SHA-512" => Ok(Sha512::digest(bytes)[..].into()),
        other => Err(Thrown::type_error(format!("{other} isn't available: use SHA-256, SHA-384 or SHA-512"))),
    }
}

fn parse_url(arguments: &Arguments<'_>) -> Result<Value> {
    let text = arguments.text(0)?;
    let url = match arguments.get(1).is_nullish() {
        true => Url::parse(&text),
        false => Url::parse(&arguments.text(1)?).and_then(|base| base.join(&text)),
    };
    Ok(url.ok().as_ref().map(url_parts).into())
}

fn change_url(arguments: &Arguments<'_>) -> Result<Value> {
    let invalid = |error| Thrown::type_error(format!("the URL is invalid: {error}"));
    let (mut url, value) = (Url::parse(&arguments.text(0)?).map_err(invalid)?, arguments.text(2)?);
    // By the standard, all setters but that of `href` ignore an invalid value.
    match &*arguments.text(1)? {
        "href" => quirks::set_href(&mut url, &value).map_err(invalid)?,
        "protocol" => quirks::set_protocol(&mut url, &value).unwrap_or_default(),
        "username" => quirks::set_username(&mut url, &value).unwrap_or_default(),
        "password" => quirks::set_password(&mut url, &value).unwrap_or_default(),
        "host" => quirks::set_host(&mut url, &value).unwrap_or_default(),
        "hostname" => quirks::set_hostname(&mut url, &value).unwrap_or_default(),
        "port" => quirks::set_port(&mut url, &value).unwrap_or_default(),
        "pathname" => quirks::set_pathname(&mut url, &value),
        "search" => quirks::set_search(&mut url, &value),
        "hash" => quirks::set_hash(&mut url, &value),
        other => return Err(Thrown::type_error(format!("the {other} of a URL can't be set"))),
    }
    Ok(url_parts(&url))
}

fn url_parts(url: &Url) -> Value {
    let object = Value::object();
    for (name, part) in [
        ("href", quirks::href(url)),
        ("origin", &quirks::origin(url)),
        ("protocol", quirks::protocol(url)),
        ("username", quirks::username(url)),
        ("password", quirks::password(url)),
        ("host", quirks::host(url)),
        ("hostname", quirks::hostname(url)),
        ("port", quirks::port(url)),
        ("pathname", quirks::pathname(url)),
        ("search", quirks::search(url)),
        ("hash", quirks::hash(url)),
    ] {
        object.set(name, part.into());
    }
    object
}
