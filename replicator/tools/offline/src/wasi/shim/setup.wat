;; Takes the time and the seed for the initialisation and the restore from the setup, which the host has written to the
;; memory before the first call.
;;
;; At genesis the host writes it only after a failure, so `rsm_init` traps if it needs a setup and has none.
;; `_initialize` can't: Go's runtime always draws random bytes there, also in an instance that is only inspected.

;; Address of the setup. The linker sets it to the guest's own `rsm_setup`, or else to the hidden page, and then exports
;; it. It is -1 once the setup is read, so that the host never writes to a page that has become the guest's.
(global $setup (export "rsm_setup") (mut i32) (i32.const -1))
(global $has_setup (mut i32) (i32.const 0))
;; Whether `rsm_init` is running without a setup.
(global $lacks_setup (mut i32) (i32.const 0))

;; Must be called before the clocks or the key are used, and before the hidden page moves.
(func $read_setup
  (if (i32.eq (global.get $setup) (i32.const -1)) (then (return)))
  (if (i64.eq (i64.load (global.get $setup)) (i64.const 1))
    (then
      (drop (call $buffers (i32.const 32))) ;; The host may have written to these bytes.
      (global.set $has_setup (i32.const 1))
      (call $set_time (i64.load offset=8 (global.get $setup)))
      (global.set $seed_low (i64.load offset=16 (global.get $setup)))
      (global.set $seed_high (i64.load offset=24 (global.get $setup)))))
  (global.set $setup (i32.const -1)))

(func (export "rsm_init") (param $config i32) (param $len i32) (result i32)
  (call $read_setup)
  (global.set $lacks_setup (i32.eqz (global.get $has_setup)))
  (call $guest_init (local.get $config) (local.get $len))
  (global.set $lacks_setup (i32.const 0)))

(func $require_setup
  (if (global.get $lacks_setup)
    (then
      (call $clear_message)
      (call $say (i64.const 0x646e6120656d6974) (i32.const 8)) ;; "time and"
      (call $say (i64.const 0x6e6d6f646e617220) (i32.const 8)) ;; " randomn"
      (call $say (i64.const 0x6465656e20737365) (i32.const 8)) ;; "ess need"
      (call $say (i64.const 0x6572757461656620) (i32.const 8)) ;; " feature"
      (call $say (i64.const 0x36206c6576656c20) (i32.const 8)) ;; " level 6"
      (unreachable))))
