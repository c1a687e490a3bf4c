//! Generates calls of a module's described methods (docs/reference/guest-abi.md).

use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::{
    requests::ModuleRandom,
    values::{DEPTH, Values, described, words},
};

/// The methods in a module's interface description, and a generator for their arguments.
pub(super) struct Methods {
    methods: Vec<Value>,
    pub(super) values: Values,
}

impl Methods {
    /// Parses the module's description. None if it has no methods.
    pub(super) fn read(interface: &str) -> Option<Self> {
        let mut interface: Value = serde_json::from_str(interface).ok()?;
        let methods = interface["methods"].as_array()?.clone();
        let values = Values::new(interface["$defs"].take());
        (!methods.is_empty()).then_some(Self { methods, values })
    }

    /// Generates a call of a random method, biased against read-only queries.
    pub(super) fn call(&self, random: &mut ModuleRandom) -> Bytes {
        let method = match random.one(&self.methods) {
            query if query["kind"] == "query" && random.below(2) == 0 => random.one(&self.methods),
            method => method,
        };
        let name = method["name"].as_str().unwrap_or_default();
        let mut arguments = Map::new();
        for argument in method["arguments"].as_array().into_iter().flatten() {
            if argument["required"] == true || random.below(2) == 0 {
                let argument_name = argument["name"].as_str().unwrap_or_default();
                let words = described(argument_name, &words(name));
                let value = self.values.generate(&argument["schema"], &words, random, DEPTH);
                arguments.insert(argument_name.to_owned(), value);
            }
        }
        json!({ name: arguments }).to_string().into()
    }

    /// Harvests the values in a successful request and its response, for use as arguments of later calls.
    pub(super) fn learn(&mut self, request: &[u8], answer: &[u8], random: &mut ModuleRandom) {
        let Some(answer) = serde_json::from_slice::<Value>(answer).ok().and_then(|answer| answer.get("ok").cloned())
        else {
            return;
        };
        let request: Map<String, Value> = serde_json::from_slice(request).unwrap_or_default();
        for (method, arguments) in &request {
            self.values.learn(&answer, &words(method), random);
            for (name, argument) in arguments.as_object().into_iter().flatten() {
                self.values.learn(argument, &described(name, &words(method)), random);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use replicator_types::ModuleHash;

    use super::*;

    #[test]
    fn calls_have_arguments_of_the_described_types() {
        let interface = json!({
            "methods": [{ "name": "add", "arguments": [
                { "name": "who", "required": true, "schema": { "$ref": "#/$defs/Who" } },
                { "name": "many", "required": true, "schema": { "type": "array", "items": { "type": "integer" } } },
            ] }],
            "$defs": { "Who": { "oneOf": [
                { "type": "string", "const": "me" },
                { "type": "object", "properties": { "name": { "type": "string" } }, "required": ["name"] },
            ] } },
        });
        let mut methods = Methods::read(&interface.to_string()).unwrap();
        let mut random = ModuleRandom::of(ModuleHash([7; 32]));
        methods.learn(br#"{"names": {}}"#, br#"{"ok": ["secret"]}"#, &mut random);
        methods.learn(br#"{"names": {}}"#, br#"{"error": "refusal"}"#, &mut random);
        let calls: Vec<Value> = (0..100).map(|_| serde_json::from_slice(&methods.call(&mut random)).unwrap()).collect();
        let is_numbers = |many: &Value| many.as_array().is_some_and(|many| many.iter().all(Value::is_number));
        assert!(calls.iter().all(|call| is_numbers(&call["add"]["many"])));
        assert!(calls.iter().any(|call| call["add"]["who"] == "me"));
        assert!(calls.iter().any(|call| call["add"]["who"]["name"] == "secret"), "it doesn't use what it has learned");
        assert!(calls.iter().all(|call| call["add"]["who"]["name"] != "refusal"));
        assert!(Methods::read("").is_none());
    }
}
