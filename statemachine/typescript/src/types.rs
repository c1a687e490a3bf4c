//! The types that a script declares with `t`. runtime/types.js describes the same types for clients.

use std::{fmt, ops::RangeInclusive, rc::Rc};

use crate::{
    binding::{Arguments, Class, add_functions},
    decode, encode,
    js::{Key, Kind, Result, Thrown, Value},
};

/// Maximum nesting depth of an encoded value. Also stops the encoding of cyclic values.
pub(crate) const DEPTH_MAX: u32 = 100;

/// Allowed range of a number or a length.
pub(crate) type Limits = RangeInclusive<f64>;

pub(crate) enum Type {
    String(Limits),
    Number(Limits),
    Int(Limits),
    BigInt(Limits),
    Boolean,
    Bytes(Limits),
    Json,
    Void,
    Enum(Vec<String>),
    List(Rc<Self>, Limits),
    Record(Rc<Self>),
    Object(Object),
    Union(Vec<Rc<Self>>),
    Optional(Rc<Self>),
    Nullable(Rc<Self>),
}

pub(crate) struct Object {
    pub(crate) fields: Vec<Field>,
    /// A template object with one property per field, in order, whose shape new objects share. Hidden from scripts.
    model: Value,
}

pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) key: Key,
    pub(crate) kind: Rc<Type>,
}

impl Object {
    /// Creates an object type. Panics if two fields have the same name.
    pub(crate) fn new(fields: impl IntoIterator<Item = (String, Rc<Type>)>) -> Self {
        let fields: Vec<_> =
            fields.into_iter().map(|(name, kind)| Field { key: Key::new(&name), name, kind }).collect();
        let model = Value::object();
        for (at, field) in fields.iter().enumerate() {
            assert!(fields[..at].iter().all(|other| other.key != field.key), "two fields have the same name");
            model.set_key(&field.key, Value::NULL);
        }
        Self { fields, model }
    }

    /// Creates a JavaScript object from one value per field. Omits the properties whose values are undefined.
    pub(crate) fn make(&self, values: Vec<Value>) -> Value {
        let is_defined = |value: &Value| value.kind() != Kind::Undefined;
        if values.len() == self.fields.len() && values.iter().all(is_defined) {
            // SAFETY: `new` has given the model a property for each field.
            return unsafe { Value::object_like(&self.model, values) };
        }
        let object = Value::object();
        let defined = self.fields.iter().zip(values).filter(|(_, value)| is_defined(value));
        defined.for_each(|(field, value)| object.set_key(&field.key, value));
        object
    }
}

impl Type {
    /// Unwraps a type that the script has built with `t`. A plain object of types is shorthand for an object type.
    pub(crate) fn of(value: &Value) -> Result<Rc<Self>> {
        match CLASS.with(|class| class.content(value)) {
            Some(kind) => Ok(kind.clone()),
            None if value.is_ordinary_object() => {
                let field = |(name, kind): (String, Value)| match CLASS.with(|class| class.content(&kind).cloned()) {
                    Some(kind) => Ok((name, kind)),
                    None => Err(Thrown::type_error(format!("{name} needs a type, such as t.string"))),
                };
                let fields = value.entries()?.into_iter().map(field).collect::<Result<Vec<_>>>()?;
                Ok(Rc::new(Self::Object(Object::new(fields))))
            }
            None => Err(Thrown::type_error("expected a type, such as t.string")),
        }
    }

    /// Returns the value of a field that was left out. None if the field is required.
    pub(crate) fn absent(&self) -> Option<Value> {
        match self {
            Self::Optional(_) | Self::Void => Some(Value::UNDEFINED),
            Self::Nullable(inner) => inner.absent().or(Some(Value::NULL)),
            _ => None,
        }
    }

    /// Returns the JavaScript value that an encoded null decodes to, or `None` if the type doesn't allow null.
    pub(crate) fn null(&self) -> Option<Value> {
        match self {
            Self::Nullable(_) | Self::Json => Some(Value::NULL),
            Self::Optional(inner) => inner.null().or(Some(Value::UNDEFINED)),
            Self::Void => Some(Value::UNDEFINED),
            Self::Union(variants) => variants.iter().find_map(|variant| variant.null()),
            _ => None,
        }
    }

    /// Returns the type without `optional` and `nullable`.
    pub(crate) fn required(&self) -> &Self {
        match self {
            Self::Optional(inner) | Self::Nullable(inner) => inner.required(),
            other => other,
        }
    }
}

/// Whether a text has an allowed number of characters.
pub(crate) fn has_allowed_length(text: &str, limits: &Limits) -> bool {
    // A character takes 1 to 4 bytes, so the byte length usually decides without counting characters.
    (limits.contains(&(text.len() as f64)) && limits.contains(&(text.len().div_ceil(4) as f64)))
        || limits.contains(&(text.chars().count() as f64))
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut limited = |name: &str, limits: &Limits, unit: &str| match limits.clone().into_inner() {
            (f64::NEG_INFINITY, f64::INFINITY) => f.write_str(name),
            (f64::NEG_INFINITY, max) => write!(f, "{name} of at most {max}{unit}"),
            (min, f64::INFINITY) => write!(f, "{name} of at least {min}{unit}"),
            (min, max) => write!(f, "{name} of {min} to {max}{unit}"),
        };
        match self {
            Self::String(limits) => limited("a string", limits, " characters"),
            Self::Number(limits) => limited("a finite number", limits, ""),
            Self::Int(limits) => limited("a safe integer", limits, ""),
            Self::BigInt(limits) => limited("a 64-bit integer", limits, ""),
            Self::Bytes(limits) => limited("an array", limits, "").and_then(|()| f.write_str(" (bytes)")),
            Self::List(_, limits) => limited("a list", limits, " elements"),
            Self::Boolean => f.write_str("a boolean"),
            Self::Json => f.write_str("a value of JSON"),
            Self::Void => f.write_str("nothing"),
            Self::Enum(words) => write!(f, "one of {words:?}"),
            Self::Record(_) => f.write_str("an object"),
            Self::Object(object) => {
                let names: Vec<_> = object.fields.iter().map(|field| field.name.as_str()).collect();
                write!(f, "an object {{{}}}", names.join(", "))
            }
            Self::Union(variants) => f.write_str(&variants.iter().map(Rc::to_string).collect::<Vec<_>>().join(" or ")),
            Self::Optional(inner) | Self::Nullable(inner) => write!(f, "{inner} or null"),
        }
    }
}

/// Path to a nested value, such as `user.tags[2]`, for error messages.
#[derive(Clone, Copy)]
pub(crate) enum Path<'a> {
    Root(&'a str),
    Field(&'a Self, &'a str),
    Element(&'a Self, usize),
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root(name) => f.write_str(name),
            Self::Field(parent, name) => write!(f, "{parent}.{name}"),
            Self::Element(parent, at) => write!(f, "{parent}[{at}]"),
        }
    }
}

thread_local! {
    static CLASS: Class<Rc<Type>> = const { Class::new() };
}

/// Adds the function `type`, and the prototype of its results.
pub(crate) fn install(native: &Value) {
    let prototype = CLASS.with(|class| class.register(c"Type"));
    add_functions(&prototype, &[(c"parse", parse), (c"stringify", stringify)]);
    native.set("typePrototype", prototype);
    add_functions(native, &[(c"type", create)]);
}

/// Implements `type(kind, parts, min, max)`, where `parts` holds the nested types or an enum's values.
fn create(arguments: &Arguments<'_>) -> Result<Value> {
    let limit = |at, default| arguments.get(at).as_number().unwrap_or(default);
    let (parts, limits) = (arguments.get(1), limit(2, f64::NEG_INFINITY)..=limit(3, f64::INFINITY));
    let kind = match &*arguments.text(0)? {
        "string" => Type::String(limits),
        "number" => Type::Number(limits),
        "int" => Type::Int(limits),
        "bigint" => Type::BigInt(limits),
        "boolean" => Type::Boolean,
        "bytes" => Type::Bytes(limits),
        "json" => Type::Json,
        "void" => Type::Void,
        "enum" => Type::Enum(parts.elements()?.iter().map(|word| Ok(word.to_text()?.into())).collect::<Result<_>>()?),
        "list" => Type::List(Type::of(parts)?, limits),
        "record" => Type::Record(Type::of(parts)?),
        "union" => Type::Union(parts.elements()?.iter().map(Type::of).collect::<Result<_>>()?),
        "optional" => Type::Optional(Type::of(parts)?),
        "nullable" => Type::Nullable(Type::of(parts)?),
        _ => return CLASS.with(|class| class.wrap(Type::of(parts)?)),
    };
    CLASS.with(|class| class.wrap(Rc::new(kind)))
}

/// Implements a type's method `parse(json, name)`. The optional `name` labels the value in error messages.
fn parse(arguments: &Arguments<'_>) -> Result<Value> {
    let name = if arguments.get(1).kind() == Kind::String { arguments.text(1)? } else { "value".into() };
    decode::from_json(&*Type::of(arguments.this)?, &arguments.text(0)?, Path::Root(&name)).map_err(Thrown::type_error)
}

fn stringify(arguments: &Arguments<'_>) -> Result<Value> {
    Ok(encode::to_json(&*Type::of(arguments.this)?, arguments.get(0), "value")?.as_str().into())
}
