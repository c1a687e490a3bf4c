//! The `export!` macro, which generates a state machine's wasm exports.

/// Exports a [`StateMachine`](crate::StateMachine) from this module, with the functions of guest ABI 1.
///
/// Use it once, in a crate with `crate-type = ["cdylib", "rlib"]` that is built for `wasm32-unknown-unknown`. On other
/// targets it only checks the machine's constants, so that several such crates can be linked into one native program.
///
/// `export!(Machine, piped)` also exports the methods of [`Piped`](crate::Piped). `export!(Machine, planned)` also
/// exports `rsm_plan`, which [`setup::is_swap`](crate::setup::is_swap) needs.
#[macro_export]
macro_rules! export {
    (@piped $guest:ident) => {
        #[unsafe(no_mangle)]
        extern "C" fn rsm_pipe() -> i32 {
            $crate::abi::pipe() as usize as i32
        }

        #[unsafe(no_mangle)]
        extern "C" fn rsm_write_state() {
            $guest.write_state()
        }

        #[unsafe(no_mangle)]
        extern "C" fn rsm_read_state(schema: i32) -> i32 {
            $guest.read_state(schema)
        }
    };
    (@planned $guest:ident) => {
        #[unsafe(no_mangle)]
        extern "C" fn rsm_plan(is_swap: i32) -> i32 {
            $crate::setup::plan(is_swap != 0);
            0
        }
    };
    ($machine:ty $(, $option:ident)?) => {
        #[cfg(not(target_arch = "wasm32"))]
        const _: $crate::Description = $crate::describe::<$machine>();

        #[cfg(target_arch = "wasm32")]
        const _: () = {
            static DESCRIPTION: $crate::Description = $crate::describe::<$machine>();
            // SAFETY: only the functions below use the static, and they are the module's exports.
            static GUEST: $crate::abi::Cell<$machine> = unsafe { $crate::abi::Cell::new() };

            $($crate::export!(@$option GUEST);)?

            #[unsafe(no_mangle)]
            extern "C" fn rsm_abi_1() {}

            #[unsafe(no_mangle)]
            extern "C" fn rsm_describe() -> i64 {
                $crate::abi::region(DESCRIPTION.as_bytes())
            }

            #[unsafe(no_mangle)]
            extern "C" fn rsm_interface() -> i64 {
                $crate::abi::interface::<$machine>()
            }

            #[unsafe(no_mangle)]
            extern "C" fn rsm_show(ptr: i32, len: i32, kind: i32, request_len: i32) -> i64 {
                GUEST.show(ptr, len, kind, request_len)
            }

            #[unsafe(no_mangle)]
            extern "C" fn rsm_input(len: i32) -> i32 {
                GUEST.allocate_input(len)
            }

            #[unsafe(no_mangle)]
            extern "C" fn rsm_init(ptr: i32, len: i32) -> i32 {
                GUEST.init(ptr, len)
            }

            #[unsafe(no_mangle)]
            extern "C" fn rsm_apply(ptr: i32, len: i32) -> i64 {
                GUEST.apply(ptr, len)
            }

            #[unsafe(no_mangle)]
            extern "C" fn rsm_query(ptr: i32, len: i32) -> i64 {
                GUEST.query(ptr, len)
            }

            #[unsafe(no_mangle)]
            extern "C" fn rsm_snapshot(max: i32) -> i64 {
                GUEST.snapshot(max)
            }

            #[unsafe(no_mangle)]
            extern "C" fn rsm_restore(ptr: i32, len: i32, schema: i32, last: i32) -> i32 {
                GUEST.restore(ptr, len, schema, last)
            }

            #[unsafe(no_mangle)]
            extern "C" fn rsm_panic_buf() -> i32 {
                $crate::abi::panic_buf()
            }
        };
    };
}
