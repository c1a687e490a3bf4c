//! FFI bindings for QuickJS, from the crate rquickjs-sys, and for our extensions in quickjs/engine.c.
#![allow(warnings, clippy::all, unreachable_pub)]

use core::ptr;

include!(concat!(env!("RQUICKJS_SYS"), "/src/bindings/wasm32-unknown-unknown.rs"));
include!(concat!(env!("RQUICKJS_SYS"), "/src/inlines/ptr_32_nan_boxing.rs"));
include!(concat!(env!("RQUICKJS_SYS"), "/src/inlines/common.rs"));

/// A JavaScript stack frame. `function` and `file` are NUL-terminated.
#[repr(C)]
pub struct RunningFrame {
    pub function: [u8; 100],
    pub file: [u8; 256],
    pub line: i32,
}

unsafe extern "C" {
    pub fn engine_find_frame(
        ctx: *mut JSContext,
        is_wanted: extern "C" fn(&RunningFrame) -> bool,
        found: &mut RunningFrame,
    ) -> bool;
    pub fn engine_module_variables(ctx: *mut JSContext) -> JSValue;
    pub fn engine_modules(ctx: *mut JSContext) -> JSValue;
    pub fn engine_closure(ctx: *mut JSContext, function: JSValue) -> JSValue;
    pub fn engine_defining_file(ctx: *mut JSContext, value: JSValue) -> JSValue;
    pub fn engine_fingerprint(ctx: *mut JSContext, value: JSValue, children: JSValue) -> f64;
    pub fn engine_record_heap(ctx: *mut JSContext);
    pub fn engine_recorded_instances(ctx: *mut JSContext, prototype: JSValue) -> JSValue;
    pub fn engine_heap_changes(ctx: *mut JSContext) -> JSValue;
    pub fn engine_object_like(ctx: *mut JSContext, model: JSValue, values: *const JSValue) -> JSValue;
    pub fn engine_latin1(value: JSValue, length: *mut size_t) -> *const u8;
    pub fn engine_is_template(value: JSValue) -> bool;
    pub fn engine_watch_calls(ctx: *mut JSContext, is_wanted: bool);
    pub fn engine_were_calls_harmless(listed: JSValue) -> bool;
    pub fn engine_call_alone(ctx: *mut JSContext, function: JSValue) -> JSValue;
    pub fn engine_add_match_getters(ctx: *mut JSContext);
    pub fn engine_forget_match(ctx: *mut JSContext);
    pub fn engine_set_cleaning_up(rt: *mut JSRuntime, is_cleaning_up: bool);
    pub fn engine_renew_arenas(rt: *mut JSRuntime);
    pub fn engine_collect(rt: *mut JSRuntime);
    pub fn engine_fix_heap(rt: *mut JSRuntime);
}
