//! The C interface of QuickJS, from the crate rquickjs-sys, and that of quickjs/engine.c.
#![allow(warnings, clippy::all, unreachable_pub)]

use core::ptr;

include!(concat!(env!("RQUICKJS_SYS"), "/src/bindings/wasm32-unknown-unknown.rs"));
include!(concat!(env!("RQUICKJS_SYS"), "/src/inlines/ptr_32_nan_boxing.rs"));
include!(concat!(env!("RQUICKJS_SYS"), "/src/inlines/common.rs"));

unsafe extern "C" {
    pub fn engine_module_variables(ctx: *mut JSContext) -> JSValue;
    pub fn engine_object_like(ctx: *mut JSContext, model: JSValue, values: *const JSValue) -> JSValue;
    pub fn engine_latin1(value: JSValue, length: *mut size_t) -> *const u8;
    pub fn engine_is_template(value: JSValue) -> bool;
    pub fn engine_renew_arenas(rt: *mut JSRuntime);
    pub fn engine_collect(rt: *mut JSRuntime);
    pub fn engine_fix_heap(rt: *mut JSRuntime);
}
