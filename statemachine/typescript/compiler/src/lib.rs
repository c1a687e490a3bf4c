//! Compiles TypeScript with swc, and finds imported files with `oxc_resolver`, for `replicator module build`.
//!
//! The `replicator` binary embeds this crate as a prebuilt wasm module. Linked natively, swc would add minutes to a
//! clean build, and `oxc_resolver` would enable `serde_json`'s `preserve_order`, which changes the key order of all
//! JSON.
//!
//! The host calls [`answer`] for each [`Request`]. The module accesses files only through the host (see [`host`]).

mod compile;
mod corrections;
mod decorators;
mod enums;
mod fields;
mod finalizers;
mod host;
mod imports;
mod names;
mod needs;
mod parentheses;
mod print;
mod races;
mod resolve;
mod statements;

use std::{cell::RefCell, panic};

use serde_json::to_vec;
use statemachine_wire::compiler::Request;

use crate::resolve::Resolvers;

thread_local! {
    static RESOLVERS: RefCell<Resolvers> = RefCell::new(Resolvers::new(None));
}

/// Handles the request of `length` bytes in the host's buffer, and writes the response there. On a panic, writes the
/// panic message instead, and traps.
#[unsafe(no_mangle)]
extern "C" fn answer(length: usize) {
    panic::set_hook(Box::new(|info| host::send(info.to_string().as_bytes())));
    let request = serde_json::from_slice(&host::receive(length)).expect("the program has the same protocol");
    let answer = RESOLVERS.with_borrow_mut(|resolvers| match request {
        Request::Begin { main } => {
            *resolvers = Resolvers::new(main);
            to_vec(&Ok::<(), ()>(()))
        }
        Request::Resolve { importer, specifier, is_required } => {
            to_vec(&resolvers.resolve(&importer, &specifier, is_required))
        }
        Request::Settings(file) => to_vec(&resolvers.settings(&file)),
        Request::Compile(source) => to_vec(&compile::compile(&source)),
    });
    host::send(&answer.expect("all paths have come as text"));
}
