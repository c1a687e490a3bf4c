//! Exposes the primitives of the `crypto/` crate to `runtime/globals/crypto`, which implements the Web Cryptography
//! API.
//!
//! For example, `readKey("P-256", "spki", bytes)` returns a handle, which `verify` then takes.

use typescript_crypto::{Hash, Key, Message};

use crate::{
    binding::{Arguments, Class, add_functions},
    js::{Result, Thrown, Value},
};

thread_local! {
    static KEYS: Class<Box<dyn Key>> = const { Class::new() };
}

pub(crate) fn install(native: &Value) {
    KEYS.with(|keys| keys.register(c"Key"));
    add_functions(
        native,
        &[
            (c"digest", |arguments| Ok(read_message(arguments)?.digest()[..].into())),
            (c"readKey", read_key),
            (c"writeKey", |arguments| Ok(key(arguments.get(0))?.write(&arguments.text(1)?).as_deref().into())),
            (c"sign", |arguments| Ok(key(arguments.get(2))?.sign(&read_message(arguments)?).as_deref().into())),
            (c"verify", verify),
        ],
    );
}

fn read_key(arguments: &Arguments<'_>) -> Result<Value> {
    let (format, bytes) = (arguments.text(1)?, arguments.bytes(2)?);
    let key = match &*format {
        "modulus" => typescript_crypto::read_rsa_numbers(&bytes, &arguments.bytes(3)?),
        _ => typescript_crypto::read_key(&arguments.text(0)?, &format, &bytes),
    };
    key.map_or(Ok(Value::NULL), |key| KEYS.with(|keys| keys.wrap(key)))
}

fn verify(arguments: &Arguments<'_>) -> Result<Value> {
    let salt_bytes = arguments.get(4).as_number().map(|count| count as usize);
    let message = Message { salt_bytes, ..read_message(arguments)? };
    Ok(key(arguments.get(2))?.verify(&message, &arguments.bytes(3)?).into())
}

fn key(handle: &Value) -> Result<&dyn Key> {
    KEYS.with(|keys| keys.content(handle)).map(Box::as_ref).ok_or_else(|| Thrown::type_error("expected a key"))
}

/// Reads the first two arguments: the name of the hash, and the bytes.
fn read_message(arguments: &Arguments<'_>) -> Result<Message> {
    let hash = match &*arguments.text(0)? {
        "SHA-1" => Hash::Sha1,
        "SHA-256" => Hash::Sha256,
        "SHA-384" => Hash::Sha384,
        "SHA-512" => Hash::Sha512,
        other => return Err(Thrown::type_error(format!("{other} is no hash"))),
    };
    Ok(Message { bytes: arguments.bytes(1)?, hash, salt_bytes: None })
}
