//! Converts the arguments of `cx.fetch` to a [`Request`], preserving which strings are source literals. A secret
//! placeholder is substituted only in a literal, or where `secretsIn` declares it.

use std::{borrow::Cow, time::Duration};

use serde::{Serialize, Serializer};
use serde_json::Value as Json;
use service::Request;

use crate::{
    js::{Kind, Result, Thrown, Value},
    literals::{self, PLACEHOLDER},
};

type Text = Cow<'static, str>;

/// Converts a `FetchInit` that `runtime/http.js` has completed.
pub(crate) fn request(given: &Value) -> Result<Request> {
    let mut request = Request::new(&given.get("method")?.to_text()?, &text(&given.get("url")?)?);
    for (name, value) in pairs(&given.get("headers")?)? {
        request = request.header(&name, &value);
    }
    request = with_body(request.query(&borrowed(&pairs(&given.get("query")?)?)), given)?;
    if let Some(timeout_ms) = given.get("timeoutMs")?.as_number() {
        request = request.timeout(Duration::from_millis(timeout_ms as u64));
    }
    for place in given.get("secretsIn")?.elements()? {
        request = request.secrets_in(&place.to_text()?);
    }
    let earlier_key = given.get("earlierKey")?;
    Ok(request.with_earlier_key(if earlier_key.is_nullish() {
        None
    } else {
        Some(earlier_key.to_text()?.into_owned())
    }))
}

fn with_body(request: Request, given: &Value) -> Result<Request> {
    let (json, form) = (given.get("jsonText")?, given.get("form")?);
    Ok(if !json.is_nullish() {
        let text = json.to_text()?;
        let json: Json = serde_json::from_str(&text).map_err(|error| Thrown::type_error(error.to_string()))?;
        let source = if text.contains(PLACEHOLDER) { given.get("json")? } else { Value::UNDEFINED };
        request.json(&SourcedJson { json: &json, source })
    } else if !form.is_nullish() {
        request.form(&borrowed(&pairs(&form)?))
    } else if let Some(literal) = literals::find(&given.get("body")?) {
        literal.matches(PLACEHOLDER).fold(request.body(literal), |request, _| request.secrets_in_body())
    } else {
        request.body(given.get("bytes")?.as_bytes().unwrap_or_default())
    })
}

fn text(value: &Value) -> Result<Text> {
    Ok(match literals::find(value) {
        Some(literal) => Cow::Borrowed(literal),
        None => Cow::Owned(value.to_text()?.into_owned()),
    })
}

fn pairs(list: &Value) -> Result<Vec<(Text, Text)>> {
    list.elements()?.iter().map(|pair| Ok((text(&pair.get("0")?)?, text(&pair.get("1")?)?))).collect()
}

fn borrowed(pairs: &[(Text, Text)]) -> Vec<(&str, &str)> {
    pairs.iter().map(|(name, value)| (&**name, &**value)).collect()
}

/// Parsed JSON, paired with the JavaScript value that it was serialized from. `source` identifies which strings are
/// source literals.
struct SourcedJson<'a> {
    json: &'a Json,
    source: Value,
}

impl Serialize for SourcedJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let part = |key: &str, json| {
            let source = self.source.get(key).map_err(Thrown::take).unwrap_or(Value::UNDEFINED);
            Self { json, source }
        };
        match (self.json, self.source.kind()) {
            (Json::String(text), _) => {
                let literal = literals::find(&self.source).filter(|literal| *literal == text.as_str());
                serializer.serialize_str(literal.unwrap_or(text.as_str()))
            }
            (Json::Array(list), Kind::Object) => {
                serializer.collect_seq(list.iter().enumerate().map(|(at, json)| part(&at.to_string(), json)))
            }
            (Json::Object(map), Kind::Object) => {
                serializer.collect_map(map.iter().map(|(key, json)| (key, part(key, json))))
            }
            (json, _) => json.serialize(serializer),
        }
    }
}
