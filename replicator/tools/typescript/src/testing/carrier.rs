//! Generates the *carrier*, a tiny wasm module that loads a recorded state into a service.
//!
//! A module can receive state only from its predecessor, in a swap. The carrier acts as that predecessor: it
//! concatenates its requests' bytes and exports them as its snapshot. So the service restores the state and runs its
//! new migrations, as in a cluster.

use replicator_machine::{Limits, limits::PAGE_BYTES};
use wasm_encoder::{
    CodeSection, ConstExpr, DataSection, ExportKind, ExportSection, Function, FunctionSection, GlobalSection,
    GlobalType, InstructionSink, MemorySection, MemoryType, Module, TypeSection,
    ValType::{self, I32, I64},
};

/// Size of a call's header (`docs/reference/guest-abi.md`).
pub(super) const HEADER_BYTES: usize = 64;
/// Address of the input buffer. The module's description lies below the buffer, and the state above it.
const INPUT: i32 = 1_024;
/// Indexes of the wasm globals that hold the start and end addresses of the unread state.
const START: u32 = 0;
const END: u32 = 1;

/// Generates a carrier module for the application `app`, with enough memory for a state of `state_bytes` bytes.
pub(super) fn module(app: &str, limits: &Limits, state_bytes: usize) -> Vec<u8> {
    let description = format!("app={app} version=recorded schema=1 accepts_from=1");
    let (mut types, mut functions) = (TypeSection::new(), FunctionSection::new());
    let (mut exports, mut bodies) = (ExportSection::new(), CodeSection::new());
    let mut add = |name: &str, parameters: usize, result: Option<ValType>, write: &dyn Fn(&mut InstructionSink<'_>)| {
        let (index, mut body) = (types.len(), Function::new([]));
        write(&mut body.instructions());
        body.instructions().end();
        types.ty().function(vec![I32; parameters], result);
        functions.function(index);
        exports.export(name, ExportKind::Func, index);
        bodies.function(&body);
    };
    add("rsm_abi_1", 0, None, &|_| {});
    add("rsm_describe", 0, Some(I64), &|code| _ = code.i64_const(description.len() as i64));
    add("rsm_input", 1, Some(I32), &|code| _ = code.i32_const(INPUT));
    add("rsm_init", 2, Some(I32), &|code| _ = code.i32_const(0));
    add("rsm_apply", 2, Some(I64), &append_request);
    add("rsm_snapshot", 1, Some(I64), &take_chunk);
    add("rsm_query", 2, Some(I64), &|code| _ = code.unreachable());
    add("rsm_restore", 4, Some(I32), &|code| _ = code.unreachable());

    let (mut memories, mut globals, mut data) = (MemorySection::new(), GlobalSection::new(), DataSection::new());
    let state = INPUT as usize + HEADER_BYTES + limits.request_bytes as usize;
    let minimum = (state + state_bytes).div_ceil(PAGE_BYTES) as u64;
    memories.memory(MemoryType { minimum, maximum: None, memory64: false, shared: false, page_size_log2: None });
    exports.export("memory", ExportKind::Memory, 0);
    for _ in [START, END] {
        globals.global(GlobalType { val_type: I32, mutable: true, shared: false }, &ConstExpr::i32_const(state as i32));
    }
    data.active(0, &ConstExpr::i32_const(0), description.bytes());
    let mut module = Module::new();
    module.section(&types).section(&functions).section(&memories).section(&globals);
    module.section(&exports).section(&bodies).section(&data);
    module.finish()
}

/// Emits the body of `rsm_apply`, which appends the request, without its header, to the state.
fn append_request(code: &mut InstructionSink<'_>) {
    let (len, header) = (1, HEADER_BYTES as i32);
    code.local_get(len).i32_const(header).i32_sub().local_set(len);
    code.global_get(END).i32_const(INPUT + header).local_get(len).memory_copy(0, 0);
    code.global_get(END).local_get(len).i32_add().global_set(END);
    code.i64_const(0);
}

/// Emits the body of `rsm_snapshot`, which returns the next chunk of the state as `address << 32 | length`.
fn take_chunk(code: &mut InstructionSink<'_>) {
    let len = 0;
    // len = min(END - START, len)
    code.global_get(END).global_get(START).i32_sub().local_get(len);
    code.global_get(END).global_get(START).i32_sub().local_get(len).i32_lt_u().select().local_set(len);
    code.global_get(START).i64_extend_i32_u().i64_const(32).i64_shl().local_get(len).i64_extend_i32_u().i64_or();
    code.global_get(START).local_get(len).i32_add().global_set(START);
}
