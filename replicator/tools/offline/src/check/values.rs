//! Generates random values that match JSON schemas. To hit existing objects, values are reused by name: a value seen in
//! a response as `lot` or `lot_id` is a candidate for arguments with a similar name.

use std::{collections::BTreeMap, ops::RangeInclusive};

use serde_json::{Map, Value, json};

use super::requests::ModuleRandom;

/// Strings for arguments. The set is small, so that calls often refer to the same objects.
const STRINGS: [&str; 6] = ["a", "b", "c", "alice", "bob", ""];
/// Maximum number of harvested values kept per word.
const KNOWN_MAX: usize = 64;
/// Nesting limit for recursive types.
pub(super) const DEPTH: u32 = 6;
/// Generic field names, which don't reveal what kind of object a value refers to.
const GENERIC_WORDS: [&str; 8] = ["id", "number", "key", "code", "name", "by", "to", "of"];
/// Words that suggest that a field or argument is a timestamp.
const TIME_WORDS: [&str; 9] = ["ms", "at", "time", "until", "date", "start", "end", "from", "when"];
/// Granularity of generated timestamps: 15 minutes, so that some coincide.
const TIME_STEP_MS: i64 = 900_000;

/// Generator of argument values: a service's type definitions, and values harvested from earlier calls.
pub(super) struct Values {
    types: Value,
    /// Harvested values, indexed by each word of the field name under which they appeared.
    known: BTreeMap<String, Vec<Value>>,
    /// A sample of harvested values, regardless of name.
    any: Vec<Value>,
    /// Current log time, in milliseconds since 1970.
    pub(super) now_ms: i64,
}

/// Splits a method, argument or field name into lowercase words, and strips a plural `s`.
pub(super) fn words(name: &str) -> Vec<String> {
    let singular = |word: &str| match word.strip_suffix('s') {
        Some(one) if one.len() > 1 => one.to_ascii_lowercase(),
        _ => word.to_ascii_lowercase(),
    };
    name.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).map(singular).collect()
}

/// Returns the words of `name`, plus the `owner`'s words if `name` is generic. For example, the field `id` of a `lot`
/// yields `["id", "lot"]`.
pub(super) fn described(name: &str, owner: &[String]) -> Vec<String> {
    let mut own = words(name);
    if own.iter().all(|word| GENERIC_WORDS.contains(&word.as_str())) {
        own.extend_from_slice(owner);
    }
    own
}

impl Values {
    pub(super) fn new(types: Value) -> Self {
        Self { types, known: BTreeMap::new(), any: Vec::new(), now_ms: 0 }
    }

    /// Harvests the strings and numbers in `value`, and indexes them by `words`, which come from its field name.
    pub(super) fn learn(&mut self, value: &Value, words: &[String], random: &mut ModuleRandom) {
        match value {
            Value::Null | Value::Bool(_) => {}
            Value::Array(items) => items.iter().for_each(|item| self.learn(item, words, random)),
            Value::Object(fields) => {
                for (name, value) in fields {
                    if name.chars().all(|c| c.is_alphabetic() || c == '_') {
                        self.learn(value, &described(name, words), random);
                        continue;
                    }
                    // `name` doesn't look like an identifier, so treat it as a map key, such as a numeric id.
                    self.remember(json!(name), words, random);
                    if let Ok(number) = name.parse::<i64>() {
                        self.remember(json!(number), words, random);
                    }
                    self.learn(value, words, random);
                }
            }
            scalar => self.remember(scalar.clone(), words, random),
        }
    }

    fn remember(&mut self, value: Value, words: &[String], random: &mut ModuleRandom) {
        for word in words {
            let known = self.known.entry(word.clone()).or_default();
            if !known.contains(&value) {
                random.keep(known, value.clone(), KNOWN_MAX);
            }
        }
        random.keep(&mut self.any, value, KNOWN_MAX);
    }

    /// Returns a harvested value that satisfies `fits`, preferably from a field whose name shares one of `words`.
    fn recall(&self, words: &[String], random: &mut ModuleRandom, fits: impl Fn(&Value) -> bool) -> Option<Value> {
        // Prefer specific words: for `room_number`, look up `room` rather than `number`.
        let (general, special): (Vec<_>, Vec<_>) =
            words.iter().partition(|word| GENERIC_WORDS.contains(&word.as_str()));
        let known = |words: Vec<&String>| words.into_iter().filter_map(|word| self.known.get(word)).collect::<Vec<_>>();
        let similar = Some(known(special)).filter(|known| !known.is_empty()).unwrap_or_else(|| known(general));
        let values = if similar.is_empty() || random.below(8) == 0 { &self.any } else { *random.one(&similar) };
        let fitting: Vec<&Value> = values.iter().filter(|value| fits(value)).collect();
        (!fitting.is_empty()).then(|| (*random.one(&fitting)).clone())
    }

    /// Generates a value for a JSON schema, as far as the schema is supported. `words` come from the value's field
    /// name.
    pub(super) fn generate(&self, schema: &Value, words: &[String], random: &mut ModuleRandom, depth: u32) -> Value {
        if let Some(name) = schema["$ref"].as_str().and_then(|name| name.strip_prefix("#/$defs/")) {
            return match depth {
                0 => Value::Null,
                depth => self.generate(&self.types[name], words, random, depth - 1),
            };
        }
        let any = |values: &Vec<Value>, random: &mut ModuleRandom| values.get(random.below(values.len())).cloned();
        if let Some(example) = schema["examples"].as_array().and_then(|examples| any(examples, random)) {
            return example;
        }
        if let Some(one) = schema["enum"].as_array().and_then(|words| any(words, random)) {
            return one;
        }
        if !schema["const"].is_null() {
            return schema["const"].clone();
        }
        let several = ["oneOf", "anyOf", "allOf"].iter().find_map(|key| schema[*key].as_array());
        if let Some(several) = several {
            let is_null = |schema: &Value| schema["type"] == "null";
            let one = any(several, random).filter(|one| !is_null(one) || random.below(2) == 0);
            let one = one.or_else(|| several.iter().find(|one| !is_null(one)).cloned()).unwrap_or_default();
            return self.generate(&one, words, random, depth);
        }
        let kind = match &schema["type"] {
            Value::Array(kinds) => any(kinds, random).unwrap_or_default(),
            kind => kind.clone(),
        };
        match kind.as_str().unwrap_or_default() {
            "boolean" => Value::Bool(random.below(2) == 0),
            "integer" => self.integer(schema, words, random),
            "number" => json!(random.below(40) as f64 / 4.0),
            "string" => self.string(schema, words, random),
            "array" => self.array(schema, words, random, depth),
            "object" => self.object(schema, words, random, depth),
            _ => Value::Null,
        }
    }

    fn integer(&self, schema: &Value, words: &[String], random: &mut ModuleRandom) -> Value {
        let range = range(schema);
        let fits = |value: &Value| integer(value).is_some_and(|number| range.contains(&number));
        if random.below(2) == 0
            && let Some(known) = self.recall(words, random, fits)
        {
            return known;
        }
        let is_time =
            range.contains(&i128::from(self.now_ms)) && words.iter().any(|word| TIME_WORDS.contains(&word.as_str()));
        let number = match random.below(16) {
            0..=11 if is_time => {
                // From a day ago to four days ahead.
                i128::from((self.now_ms / TIME_STEP_MS + random.below(480) as i64 - 96) * TIME_STEP_MS)
            }
            0 => i128::from(random.next() >> 32),
            1 if *range.start() < 0 => -(random.below(1_000) as i128),
            _ => range.start().max(&0) + random.below(10) as i128,
        };
        let number = number.clamp(*range.start(), *range.end());
        i64::try_from(number).map_or_else(|_| json!(number as u64), |number| json!(number))
    }

    fn string(&self, schema: &Value, words: &[String], random: &mut ModuleRandom) -> Value {
        let (day, hour) = (15 + random.below(3), random.below(24));
        match schema["format"].as_str() {
            Some("date-time") => return json!(format!("2023-11-{day}T{hour:02}:00:00Z")),
            Some("date") => return json!(format!("2023-11-{day}")),
            Some("time") => return json!(format!("{hour:02}:00:00")),
            Some("uuid") => return json!(format!("00000000-0000-4000-8000-0000000000{hour:02}")),
            Some("ip" | "ipv4") => return json!(format!("10.0.0.{hour}")),
            Some("ipv6") => return json!(format!("::{hour}")),
            Some("uri" | "url") => return json!(format!("https://example.org/{hour}")),
            Some("email") => return json!(format!("{hour}@example.org")),
            _ => {}
        }
        let least = schema["minLength"].as_u64().unwrap_or(0) as usize;
        let fits = |value: &Value| value.as_str().is_some_and(|text| text.len() >= least);
        if random.below(2) == 0
            && let Some(known) = self.recall(words, random, fits)
        {
            return known;
        }
        let text = match random.below(8) {
            // A coordinate such as `3-7` (row and seat).
            0 => format!("{}-{}", 1 + random.below(9), 1 + random.below(9)),
            1 => format!("A{}", 1 + random.below(9)),
            _ => (*random.one(&STRINGS)).to_owned(),
        };
        if text.len() < least { json!("a".repeat(least)) } else { json!(text) }
    }

    fn array(&self, schema: &Value, words: &[String], random: &mut ModuleRandom, depth: u32) -> Value {
        if depth == 0 {
            return json!([]);
        }
        if let Some(items) = schema["prefixItems"].as_array() {
            return items.iter().map(|item| self.generate(item, words, random, depth - 1)).collect();
        }
        let (least, most) = (schema["minItems"].as_u64().unwrap_or(0), schema["maxItems"].as_u64().unwrap_or(3));
        let many = least + random.below(4) as u64;
        (0..many.min(most.max(least))).map(|_| self.generate(&schema["items"], words, random, depth - 1)).collect()
    }

    fn object(&self, schema: &Value, words: &[String], random: &mut ModuleRandom, depth: u32) -> Value {
        let mut fields = Map::new();
        let required = schema["required"].as_array();
        for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
            let is_required = required.is_some_and(|required| required.iter().any(|one| one == name));
            if is_required || random.below(2) == 0 {
                let value = self.generate(schema, &described(name, words), random, depth.saturating_sub(1));
                fields.insert(name.clone(), value);
            }
        }
        // A map: any keys are allowed, or those that match a pattern, which are numbers.
        let numbered = schema["patternProperties"].as_object().and_then(|patterns| patterns.values().next());
        let values = numbered.or(Some(&schema["additionalProperties"]).filter(|values| values.is_object()));
        if let Some(values) = values.filter(|_| depth > 0) {
            for _ in 0..random.below(3) {
                let key = match numbered {
                    Some(_) => random.below(10).to_string(),
                    None => (*random.one(&STRINGS)).to_owned(),
                };
                fields.insert(key, self.generate(values, words, random, depth - 1));
            }
        }
        Value::Object(fields)
    }
}

fn integer(value: &Value) -> Option<i128> {
    value.as_i64().map(i128::from).or_else(|| value.as_u64().map(i128::from))
}

/// Returns the integer range that `schema` allows. `uint` and `int` (`usize`, `isize`) have 32 bits in wasm.
fn range(schema: &Value) -> RangeInclusive<i128> {
    let (least, most) = match schema["format"].as_str().unwrap_or_default() {
        "uint8" => (0, u8::MAX.into()),
        "uint16" => (0, u16::MAX.into()),
        "uint32" | "uint" => (0, u32::MAX.into()),
        "uint64" => (0, u64::MAX.into()),
        "int8" => (i8::MIN.into(), i8::MAX.into()),
        "int16" => (i16::MIN.into(), i16::MAX.into()),
        "int32" | "int" => (i32::MIN.into(), i32::MAX.into()),
        _ => (i64::MIN.into(), i64::MAX.into()),
    };
    let (minimum, maximum) = (integer(&schema["minimum"]), integer(&schema["maximum"]));
    let least = minimum.map_or(least, |minimum| minimum.max(least));
    least..=maximum.map_or(most, |maximum| maximum.min(most)).max(least)
}

#[cfg(test)]
mod tests {
    use replicator_types::ModuleHash;

    use super::*;

    fn random() -> ModuleRandom {
        ModuleRandom::of(ModuleHash([7; 32]))
    }

    fn generated(values: &Values, schema: &Value, name: &str) -> Vec<Value> {
        let mut random = random();
        (0..200).map(|_| values.generate(schema, &words(name), &mut random, DEPTH)).collect()
    }

    #[test]
    fn ids_from_answers_are_used_for_arguments_with_a_similar_name() {
        let mut values = Values::new(Value::Null);
        let answer = json!([{ "id": 70_001, "title": "a lamp", "bidder": "account:alice" }]);
        values.learn(&answer, &words("lots"), &mut random());
        values.learn(&json!({ "80001": "x", "B7": 1 }), &words("rooms"), &mut random());
        let integer = json!({ "type": "integer", "format": "uint32", "minimum": 0 });
        for (schema, name, expected) in [
            (&integer, "lot", json!(70_001)),
            (&integer, "room_id", json!(80_001)),
            (&json!({ "type": "string" }), "bidder", json!("account:alice")),
            (&json!({ "type": "string" }), "room", json!("B7")),
        ] {
            let found = generated(&values, schema, name).iter().filter(|value| **value == expected).count();
            assert!(found > 10, "{name} was {expected} only {found} times in 200");
        }
    }

    #[test]
    fn values_match_their_schema() {
        let mut values = Values::new(json!({ "Pair": { "type": "array", "prefixItems": [
            { "type": "integer", "format": "uint8", "minimum": 0, "maximum": 255 }, { "type": "string" },
        ] } }));
        values.now_ms = 1_700_000_000_000;
        values.learn(&json!(9_999), &words("pair"), &mut random());
        for pair in generated(&values, &json!({ "$ref": "#/$defs/Pair" }), "pair") {
            assert!(pair[0].as_u64().is_some_and(|number| number < 256) && pair[1].is_string(), "{pair}");
        }
        for month in generated(&values, &json!({ "type": "integer", "minimum": 1, "maximum": 12 }), "month") {
            assert!((1..=12).contains(&month.as_i64().unwrap()), "{month}");
        }
        let times = generated(&values, &json!({ "type": "integer", "format": "int64" }), "starts_at");
        assert!(times.iter().filter(|time| time.as_i64() > Some(1_600_000_000_000)).count() > 50, "{times:?}");
        let map = json!({ "type": "object", "patternProperties": { r"^\d+$": { "type": "boolean" } }, "additionalProperties": false });
        let maps = generated(&values, &map, "flags");
        assert!(maps.iter().any(|map| map.as_object().is_some_and(|map| !map.is_empty())));
        assert!(maps.iter().flat_map(|map| map.as_object().unwrap().keys()).all(|key| key.parse::<u32>().is_ok()));
    }
}
