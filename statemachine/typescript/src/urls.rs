//! Parses and changes URLs for `runtime/globals/url.js`.

use url::{Url, quirks};

use crate::{
    binding::{Arguments, add_functions},
    js::{Result, Thrown, Value},
};

pub(crate) fn install(native: &Value) {
    add_functions(native, &[(c"parseUrl", parse_url), (c"changeUrl", change_url)]);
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
