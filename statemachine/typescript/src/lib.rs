//! The TypeScript engine: runs a service written in TypeScript, with QuickJS on top of the crate `service`.
//!
//! The engine runs in two phases. At build time, `replicator module build` has it evaluate the author's script
//! ([`commands`]), and saves the engine's code and the resulting memory as a wasm module. Nodes then run that module
//! like any service with tables ([`script`]). The ES module "replicator", which scripts import, is in `runtime/`; the
//! build evaluates it too.

mod allocator;
mod binding;
mod call;
mod commands;
mod context;
mod crypto;
mod date_text;
mod dates;
mod decode;
mod definition;
mod dropped_values;
mod effects;
mod encode;
mod faults;
mod intl;
mod js;
mod lacks;
mod literals;
mod loader;
mod natives;
mod quickjs;
mod recorded_rows;
mod request;
mod routes;
mod rows;
mod runtime;
mod script;
mod sources;
mod statement;
mod tables;
mod types;
mod variables;
mod web;
mod workflows;

use service::Hosted;
use statemachine::abi;

use crate::script::Script;

// SAFETY: only the functions below use the static, and they are the module's exports.
static GUEST: abi::Cell<Hosted<Script>> = unsafe { abi::Cell::new() };

/// Defines exports. `statemachine::export!` can't, because the description is known only after the script has run.
macro_rules! exports {
    ($(fn $name:ident($($argument:ident),*) $(-> $result:ty)? $body:block)*) => {
        $(#[unsafe(no_mangle)] extern "C" fn $name($($argument: i32),*) $(-> $result)? $body)*
    };
}

exports! {
    fn rsm_abi_1() {}
    fn rsm_describe() -> i64 { abi::region(definition::description().as_bytes()) }
    fn rsm_interface() -> i64 { abi::region(definition::interface().as_bytes()) }
    fn rsm_input(len) -> i32 {
        let buffer = GUEST.allocate_input(len);
        faults::set_panic_hook();
        buffer
    }
    fn rsm_plan(is_swap) -> i32 { service::sql::plan_setup(is_swap, definition::get().tables.migration_names().len()) }
    fn rsm_init(ptr, len) -> i32 { GUEST.init(ptr, len) }
    fn rsm_apply(ptr, len) -> i64 { GUEST.apply(ptr, len) }
    fn rsm_query(ptr, len) -> i64 { GUEST.query(ptr, len) }
    fn rsm_snapshot(max) -> i64 { GUEST.snapshot(max) }
    fn rsm_restore(ptr, len, schema, last) -> i32 { GUEST.restore(ptr, len, schema, last) }
    fn rsm_pipe() -> i32 { abi::pipe() as usize as i32 }
    fn rsm_write_state() { GUEST.write_state() }
    fn rsm_read_state(schema) -> i32 { GUEST.read_state(schema) }
    fn rsm_panic_buf() -> i32 { abi::panic_buf() }
    fn rsm_where() -> i32 { faults::trap_site().into_address() }
    fn engine_buffer(len) -> i32 { commands::allocate(len as usize) as i32 }
    fn engine_command(_ptr, len) -> i64 { commands::execute(len as usize) }
}
