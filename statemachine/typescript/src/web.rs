//! Native parts of `URL`, `TextDecoder` and `structuredClone`, which would be impossible or cost too much fuel in
//! JavaScript. `runtime/globals/webidl.js` documents these functions.

mod url;

use ::url::form_urlencoded;

use self::url::Url;
use crate::{
    binding::{Arguments, add_functions},
    js::{Result, Thrown, Value, context},
    quickjs::{JS_AtomToString, JS_FreeAtom, JS_GetClassID, JS_GetClassName, JS_GetRuntime, JS_IsProxy},
};

/// The characters of the bytes 128 to 159 in Windows-1252. All other bytes are their own code points.
const WINDOWS_1252: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}', '\u{90}', '‘', '’',
    '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

pub(crate) fn install(native: &Value) {
    add_functions(
        native,
        &[
            (c"parseUrl", parse_url),
            (c"changeUrl", change_url),
            (c"parseQuery", parse_query),
            (c"encodeQuery", encode_query),
            (c"decodeUtf16", decode_utf16),
            (c"decodeWindows1252", decode_windows_1252),
            (c"builtInClass", built_in_class),
        ],
    );
}

fn parse_url(arguments: &Arguments<'_>) -> Result<Value> {
    let text = arguments.text(0)?;
    let url = match arguments.get(1).is_nullish() {
        true => Url::parse(&text, None),
        false => Url::parse(&arguments.text(1)?, None).and_then(|base| Url::parse(&text, Some(&base))),
    };
    Ok(url.map(url_parts).into())
}

fn change_url(arguments: &Arguments<'_>) -> Result<Value> {
    let mut url = Url::parse(&arguments.text(0)?, None).ok_or_else(|| Thrown::type_error("the URL is invalid"))?;
    url.set(&arguments.text(1)?, &arguments.text(2)?);
    Ok(url_parts(url))
}

fn url_parts(url: Url) -> Value {
    let object = Value::object();
    for (name, part) in url.properties() {
        object.set(name, part.as_str().into());
    }
    object
}

fn parse_query(arguments: &Arguments<'_>) -> Result<Value> {
    let text = arguments.text(0)?;
    let pairs = form_urlencoded::parse(text.strip_prefix('?').unwrap_or(&text).as_bytes());
    Ok(Value::array(pairs.map(|(name, value)| Value::array(vec![(&*name).into(), (&*value).into()])).collect()))
}

fn encode_query(arguments: &Arguments<'_>) -> Result<Value> {
    let mut query = form_urlencoded::Serializer::new(String::new());
    for pair in arguments.get(0).elements()? {
        if let [name, value] = &pair.elements()?[..] {
            query.append_pair(&name.to_text()?, &value.to_text()?);
        }
    }
    Ok(query.finish().as_str().into())
}

fn decode_utf16(arguments: &Arguments<'_>) -> Result<Value> {
    let (bytes, is_fatal, is_little_endian) =
        (arguments.bytes(0)?, arguments.get(1).is_true(), arguments.get(2).is_true());
    let (pairs, odd) = bytes.as_chunks();
    let unit = |pair: &[u8; 2]| if is_little_endian { u16::from_le_bytes(*pair) } else { u16::from_be_bytes(*pair) };
    let mut units: Vec<u16> = pairs.iter().map(unit).collect();
    // A truncated last character is one decoding error, whether one byte or three bytes remain.
    if !odd.is_empty() && !matches!(units.last(), Some(0xd800..0xdc00)) {
        units.push(0xd800);
    }
    let text = if is_fatal { String::from_utf16(&units) } else { Ok(String::from_utf16_lossy(&units)) };
    Ok(text.map_err(|_| Thrown::type_error("the bytes aren't valid UTF-16"))?.as_str().into())
}

fn decode_windows_1252(arguments: &Arguments<'_>) -> Result<Value> {
    let decode = |byte: u8| if let 128..160 = byte { WINDOWS_1252[usize::from(byte - 128)] } else { byte.into() };
    Ok(arguments.bytes(0)?.into_iter().map(decode).collect::<String>().as_str().into())
}

fn built_in_class(arguments: &Arguments<'_>) -> Result<Value> {
    let object = arguments.get(0).raw();
    // SAFETY: the context is valid, and the atom and the string are new references.
    unsafe {
        if JS_IsProxy(object) {
            return Ok("Proxy".into());
        }
        let atom = JS_GetClassName(JS_GetRuntime(context()), JS_GetClassID(object));
        let name = JS_AtomToString(context(), atom);
        JS_FreeAtom(context(), atom);
        Value::checked(name)
    }
}
