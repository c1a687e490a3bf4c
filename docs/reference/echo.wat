;; A complete echo module for guest-abi.md. Its answer is one record, whose header overwrites the last 24 bytes of the
;; input's header, so the request needn't be copied.
(module
  (memory (export "memory") 1)
  (data (i32.const 16) "app=echo-wat version=1 schema=1 accepts_from=1")
  ;; The panic buffer is at 128: four zeros, so nothing to say.
  (global $input (mut i32) (i32.const 0))

  (func (export "rsm_abi_1"))
  (func (export "rsm_describe") (result i64)
    (i64.const 0x000000100000002e)) ;; 46 bytes at 16.
  (func (export "rsm_panic_buf") (result i32)
    (i32.const 128))

  ;; New pages at the end of the memory, with room for the padding of a request as long as can be.
  (func (export "rsm_input") (param $max i32) (result i32)
    (local $page i32)
    (local.set $page
      (memory.grow (i32.shr_u (i32.add (local.get $max) (i32.const 65543)) (i32.const 16))))
    (if (i32.eq (local.get $page) (i32.const -1)) (then unreachable))
    (global.set $input (i32.shl (local.get $page) (i32.const 16)))
    (global.get $input))

  (func (export "rsm_init") (param i32 i32) (result i32)
    (i32.const 0))

  (func $echo (param $ptr i32) (param $len i32) (result i64)
    (local $record i32)
    (local.set $record (i32.add (local.get $ptr) (i32.const 40)))
    (local.set $len (i32.sub (local.get $len) (i32.const 64)))
    (i64.store (i32.add (i32.add (local.get $record) (i32.const 24)) (local.get $len)) (i64.const 0)) ;; Padding.
    (i32.store (local.get $record) (i32.const 0)) ;; A reply,
    (i32.store offset=4 (local.get $record) (local.get $len)) ;; so long,
    (i64.store offset=8 (local.get $record) (i64.const 0)) ;; to whoever asks.
    (i64.store offset=16 (local.get $record) (i64.const 0))
    (i64.or
      (i64.shl (i64.extend_i32_u (local.get $record)) (i64.const 32))
      (i64.extend_i32_u
        (i32.and (i32.add (local.get $len) (i32.const 31)) (i32.const -8))))) ;; 24 + len, up to a multiple of 8.

  (func (export "rsm_apply") (param $ptr i32) (param $len i32) (result i64)
    (if (i32.load offset=4 (local.get $ptr)) (then (return (i64.const 0)))) ;; Only requests are answered.
    (call $echo (local.get $ptr) (local.get $len)))
  (func (export "rsm_query") (param $ptr i32) (param $len i32) (result i64)
    (call $echo (local.get $ptr) (local.get $len)))

  ;; There is no state.
  (func (export "rsm_snapshot") (param i32) (result i64)
    (i64.const 0))
  (func (export "rsm_restore") (param i32 i32 i32 i32) (result i32)
    (i32.const 0)))
