//! Describes a service for its clients, as JSON with a JSON Schema for each type.

use schemars::{JsonSchema, Schema, SchemaGenerator, generate::SchemaSettings, transform::transform_subschemas};
use serde::Serialize;
use serde_json::{Map, Value};
use statemachine_wire::passwords;

use crate::{Event, Service, http::wire::RouteSettings};

/// The name that stands for the query `topics` if the service has none. No method has this name, so nodes refuse every
/// topic, and nobody can replay the events that an earlier version has sent.
pub const NO_TOPICS: &str = "$nobody";

/// The description of a service.
#[derive(Serialize)]
pub struct Interface {
    app: &'static str,
    version: &'static str,
    methods: Vec<Method>,
    events: Vec<EventType>,
    /// The query that decides whether a user may subscribe to a topic.
    topics: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    webhooks: Vec<WebhookMethod>,
    /// Present and empty if the service has webhooks, which nodes then send by the method `$routes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    routes: Option<Map<String, Value>>,
    /// The settings of the routes. They must never be in `routes`: a node of 0.8 would log each request to their paths.
    #[serde(skip_serializing_if = "Option::is_none")]
    http: Option<RouteSettings>,
    /// The `#[logged_in]` method, which receives the profile of each user who logs in.
    #[serde(skip_serializing_if = "Option::is_none")]
    logged_in: Option<&'static str>,
    /// Always true: a login secret is no user, and nodes call `logged_in` for bearer tokens too.
    admission: bool,
    /// Whether a `#[configure]` method gets each new configuration.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    configure: bool,
    #[cfg(feature = "sql")]
    #[serde(skip_serializing_if = "Option::is_none")]
    tables: Option<Value>,
    #[serde(rename = "$defs")]
    types: Map<String, Value>,
    #[serde(skip)]
    schemas: SchemaGenerator,
}

#[derive(Serialize)]
struct Method {
    name: &'static str,
    kind: &'static str,
    doc: &'static str,
    arguments: Vec<Argument>,
    returns: Option<Schema>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fails: Option<Schema>,
}

#[derive(Serialize)]
struct WebhookMethod {
    name: &'static str,
    unsigned: bool,
}

#[derive(Serialize)]
struct Argument {
    name: &'static str,
    schema: Schema,
    required: bool,
}

#[derive(Serialize)]
struct EventType {
    name: &'static str,
    schema: Schema,
}

/// Builds the description of a method.
#[doc(hidden)]
pub struct Describing<'a> {
    schemas: &'a mut SchemaGenerator,
    method: &'a mut Method,
}

impl Interface {
    pub(crate) fn of<S: Service>() -> String {
        Self {
            #[cfg(feature = "sql")]
            tables: S::TABLES.map(|definition| definition().describe()),
            ..Self::without_tables::<S>()
        }
        .to_json()
    }

    pub(crate) fn without_tables<S: Service>() -> Self {
        let mut interface = Self {
            app: S::APP,
            version: S::VERSION,
            methods: Vec::new(),
            events: Vec::new(),
            topics: NO_TOPICS,
            webhooks: Vec::new(),
            routes: None,
            http: S::route_settings(),
            logged_in: None,
            admission: true,
            configure: S::CONFIGURE.is_some(),
            #[cfg(feature = "sql")]
            tables: None,
            types: Map::new(),
            schemas: SchemaSettings::draft2020_12().with_transform(mark_bytes).into_generator(),
        };
        S::describe(&mut interface);
        interface.types = interface.schemas.take_definitions(true);
        interface
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("schemas are JSON")
    }

    /// Adds a method. `kind` is `request` or `query`.
    #[doc(hidden)]
    pub fn method(&mut self, kind: &'static str, name: &'static str, doc: &'static str) -> Describing<'_> {
        let method = Method { name, kind, doc, arguments: Vec::new(), returns: None, fails: None };
        Describing { schemas: &mut self.schemas, method: self.methods.push_mut(method) }
    }

    /// Sets the query that decides whether a user may subscribe to a topic.
    #[doc(hidden)]
    pub fn topics(&mut self, query: &'static str) {
        self.topics = query;
    }

    /// Adds a `#[webhook]` method. If `unsigned`, it also accepts requests without a verified signature.
    #[doc(hidden)]
    pub fn webhook(&mut self, name: &'static str, unsigned: bool) {
        self.routes.get_or_insert_default();
        self.webhooks.push(WebhookMethod { name, unsigned });
    }

    /// Sets the name of the `#[logged_in]` method.
    #[doc(hidden)]
    pub fn logged_in(&mut self, method: &'static str) {
        self.logged_in = Some(method);
    }

    /// Adds a type of event.
    #[doc(hidden)]
    pub fn event<E: Event + JsonSchema>(&mut self) {
        let schema = schema_of::<E>(&mut self.schemas);
        self.events.push(EventType { name: E::NAME, schema });
    }
}

impl Describing<'_> {
    /// Adds an argument.
    #[doc(hidden)]
    pub fn argument<T: JsonSchema>(self, name: &'static str, required: bool) -> Self {
        let schema = schema_of::<T>(self.schemas);
        self.method.arguments.push(Argument { name, schema, required });
        self
    }

    /// Sets the type of the result.
    #[doc(hidden)]
    pub fn returns<T: JsonSchema>(self) -> Self {
        self.method.returns = Some(schema_of::<T>(self.schemas));
        self
    }

    /// Sets the type of the error.
    #[doc(hidden)]
    pub fn fails<E: JsonSchema>(self) -> Self {
        self.method.fails = Some(schema_of::<E>(self.schemas));
        self
    }
}

/// Checks that the argument `name` of the request `method` has no password. See [`passwords`].
///
/// # Errors
/// If the argument or a field in it is called like a password, and isn't in `fit_for_log`.
pub fn check_argument<T: JsonSchema>(method: &str, name: &str, fit_for_log: &[&str]) -> Result<(), String> {
    let mut schemas = SchemaSettings::draft2020_12().into_generator();
    let schema = schemas.subschema_for::<T>();
    passwords::check_argument(method, name, schema.as_value(), schemas.definitions(), fit_for_log)
}

fn schema_of<T: JsonSchema>(schemas: &mut SchemaGenerator) -> Schema {
    let mut schema = schemas.subschema_for::<T>();
    mark_bytes(&mut schema);
    schema
}

/// Marks each list of `u8` in `schema` as bytes, for which the service also takes base64. Sets aren't bytes. Types that
/// take a string, such as `bytes::Bytes`, keep their own meaning of that string.
fn mark_bytes(schema: &mut Schema) {
    let json = schema.as_value();
    let takes_text = json["type"].as_array().is_some_and(|types| types.iter().any(|kind| kind == "string"));
    if json["items"]["format"] == "uint8" && json["uniqueItems"] != true && !takes_text {
        schema.insert("contentEncoding".to_owned(), "base64".into());
    }
    transform_subschemas(&mut mark_bytes, schema);
}
