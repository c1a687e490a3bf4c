//! The wasm engine: one per process, with exactly the settings of `docs/reference/guest-abi.md`.
//!
//! Everything that can change a result (fuel, features, NaN bits, instrumentation) is covered by
//! [`engine_fingerprint`], which the genesis entry records. CPU features aren't: they change the native code, but never
//! the results.

use std::{
    io,
    sync::{Arc, LazyLock},
};

use replicator_module::{layout::FIRST_BUDGET_BYTES, load};
use wasmtime::{Config, Engine, OperatorCost, OptLevel, OutOfMemory, RegallocAlgorithm, Strategy, WasmFeatures};

use crate::{code_store::Compiler, halt::HostMemoryError, memory::HostMemoryCreator, stack};

/// Version of the load checks, the instrumentation and the constants for guest calls. Raise it whenever one of these
/// changes in a way that can affect results, unless the change waits for a feature level. wasmtime's version and
/// features are recorded separately.
const INSTRUMENTATION: u32 = 2;

/// The oldest wasmtime version with the same results, including fuel, as the linked version. Clusters that started with
/// it therefore need no engine upgrade (`docs/internals/decisions.md`).
const WASMTIME_VERSION: &str = "48.0.8";

/// Identifies everything about the wasm engine that can affect results. It must be equal on all nodes of a cluster
/// (safety rule 19).
///
/// It contains the version of wasmtime, the enabled features, the first stack budget, and the version of our
/// instrumentation. CPU features don't matter.
#[must_use]
pub fn engine_fingerprint() -> String {
    let features: Vec<&str> = load::features().iter_names().map(|(name, _)| name).collect();
    let features = features.join("+").to_lowercase();
    let stack = FIRST_BUDGET_BYTES;
    format!("wasmtime-{WASMTIME_VERSION} features={features} stack={stack} instr={INSTRUMENTATION}")
}

/// True if `error` is an OS failure, such as a lack of memory. That isn't the module's fault, and must never become a
/// log entry's result.
pub(crate) fn is_system_shortage(error: &wasmtime::Error) -> bool {
    error.is::<OutOfMemory>()
        || error.is::<HostMemoryError>()
        || error.chain().any(|cause| cause.is::<rustix::io::Errno>() || cause.is::<io::Error>())
}

pub(crate) fn engine() -> &'static Engine {
    static ENGINE: LazyLock<Engine> = LazyLock::new(|| {
        Engine::new(&config()).expect("the settings are constant, and every supported host has what they ask for")
    });
    &ENGINE
}

/// Builds the fuel cost table. The given operators, which dirty-page marking uses, are free. `nop` costs 1 instead, and
/// instrumentation adds a `nop` wherever the module itself uses such an operator.
macro_rules! operator_costs {
    ($($name:ident),*) => {
        OperatorCost { Nop: 1, $($name: 0,)* ..OperatorCost::new() }
    };
}

fn config() -> Config {
    let mut config = Config::new();
    config
        .wasm_features(WasmFeatures::all(), false)
        .wasm_features(load::features(), true)
        .wasm_features(WasmFeatures::MULTI_MEMORY, true) // for the marks; the load checks reject it in modules
        .strategy(Strategy::Cranelift)
        .cranelift_opt_level(OptLevel::Speed)
        // A node compiles only on the caller's thread. Threads of a pool would keep the priority of whoever compiled
        // first, which may be a low-priority thread.
        .parallel_compilation(Compiler::installed().is_parallel)
        .cranelift_regalloc_algorithm(RegallocAlgorithm::Backtracking)
        .cranelift_nan_canonicalization(true)
        .consume_fuel(true)
        .operator_cost(replicator_module::with_free_operators!(operator_costs))
        .epoch_interruption(false)
        .async_stack_size(stack::apply_stack_bytes()) // for long queries
        .max_wasm_stack(stack::wasm_stack_bytes())
        .memory_may_move(false)
        .memory_reservation(4 << 30)
        .memory_guard_size(32 << 20)
        .guard_before_linear_memory(false)
        .memory_init_cow(false)
        .with_host_memory(Arc::new(HostMemoryCreator))
        .wasm_backtrace_max_frames(None)
        .native_unwind_info(false);
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_names_version_features_and_instrumentation() {
        assert_eq!(
            engine_fingerprint(),
            "wasmtime-48.0.8 features=mutable_global+saturating_float_to_int+sign_extension+reference_types+multi_value+\
             bulk_memory+floats+extended_const stack=4194304 instr=2"
        );
    }

    #[test]
    fn wasmtime_version_is_one_with_verified_results() {
        let manifest = include_str!("../../../Cargo.toml");
        assert!(
            manifest.contains("\nwasmtime = { version = \"=48.0.12\""),
            "docs/internals/decisions.md says what to do for another one"
        );
    }
}
