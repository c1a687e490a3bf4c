;; The shim: WASI preview 1 for a module that has nothing but its log. The files of this folder are one wasm module,
;; which `../link.rs` appends to a guest. The shim has no data segments, so its few texts are numbers.
;;
;; This file wraps the guest's exports. The linker connects each import to the guest's export of that name, and exports
;; the shim's function instead. An import that the guest lacks returns 0.

(import "guest" "memory" (memory 0))
(import "guest" "rsm_input" (func $guest_input (param i32) (result i32)))
(import "guest" "rsm_init" (func $guest_init (param i32 i32) (result i32)))
(import "guest" "rsm_apply" (func $guest_apply (param i32 i32) (result i64)))
(import "guest" "rsm_query" (func $guest_query (param i32 i32) (result i64)))
(import "guest" "rsm_panic_buf" (func $guest_panic_buf (result i32)))

;; Address of the guest's own panic buffer, or 0 if it has none.
(global $guest_message (mut i32) (i32.const 0))

(func (export "rsm_input") (param $max i32) (result i32)
  (call $guest_input (local.get $max))
  ;; Ask now, because a runtime such as Go's can't be called any more after a trap.
  (global.set $guest_message (call $guest_panic_buf)))

(func (export "rsm_apply") (param $header i32) (param $len i32) (result i64)
  (call $begin_call (local.get $header) (i32.add (i32.load offset=4 (local.get $header)) (i32.const 1)))
  (call $add_log_lines (call $guest_apply (local.get $header) (local.get $len)))
  (call $clear_message))

(func (export "rsm_query") (param $header i32) (param $len i32) (result i64)
  (call $begin_call (local.get $header) (i32.const -1))
  ;; Text from the initialisation or a restore waits for the next entry. Otherwise every query would repeat it.
  (global.set $text_bytes (i32.const 0))
  (global.set $is_text_cut (i32.const 0))
  (call $add_log_lines (call $guest_query (local.get $header) (local.get $len))))

;; `purpose` tells the calls of one entry apart: the kind plus 1, or -1 for a query.
(func $begin_call (param $header i32) (param $purpose i32)
  (call $set_time (i64.load offset=32 (local.get $header)))
  (call $set_seed (local.get $header) (local.get $purpose))
  (call $clear_message))

(func (export "rsm_panic_buf") (result i32)
  (if (global.get $guest_message)
    (then (if (i32.load (global.get $guest_message)) (then (return (global.get $guest_message))))))
  (call $finish_message))
