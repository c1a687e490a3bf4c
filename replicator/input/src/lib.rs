//! Parses user input: text files, hosts, lists, sizes and durations.
//!
//! Ambiguous input is rejected with a message that says what to write instead. Except for host names, errors don't
//! contain the input, because it may be a password or a private key.

mod host;
mod lines;
mod list;
mod quantity;

pub use statemachine_wire::text::{Cause, Encoding, NotText, UTF_8, WINDOWS_1252, decode, decode_as, read_text};

pub use self::{
    host::host,
    lines::{BadLine, Lines},
    list::{list, unquoted},
    quantity::{DURATION_RULES, duration, milliseconds, seconds, size},
};
