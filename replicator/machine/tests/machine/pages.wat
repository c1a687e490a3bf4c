;; A module that writes where a request or query says, with the instruction that it names.
;;
;; The input has five u32: operation, address, length, value, and what follows the write (1: trap; 2: grow and trap;
;; 3: grow). The reply is a hash of the memory from 128 KiB to 192 KiB, as it was before the write. Queries do the same.
(module
  (memory (export "memory") 3)
  (data (i32.const 16) "app=pages version=1 schema=1 accepts_from=1")
  (data $text "0123456789abcdef")
  (func (export "rsm_abi_1"))
  (func (export "rsm_describe") (result i64) (i64.const 0x000000100000002b))
  (func (export "rsm_input") (param i32) (result i32) (i32.const 65536))
  (func (export "rsm_init") (param i32 i32) (result i32) (i32.const 0))
  (func (export "rsm_snapshot") (param i32) (result i64) (i64.const 0))
  (func (export "rsm_restore") (param i32 i32 i32 i32) (result i32) (i32.const 0))

  (func $hash (result i64) (local $at i32) (local $hash i64)
    (local.set $at (i32.const 131072))
    (loop $next
      (local.set $hash (i64.add (i64.mul (local.get $hash) (i64.const 31)) (i64.load (local.get $at))))
      (br_if $next (i32.lt_u (local.tee $at (i32.add (local.get $at) (i32.const 8))) (i32.const 196608))))
    (local.get $hash))

  (func $write (param $op i32) (param $at i32) (param $len i32) (param $value i32) (local $wide i64)
    (local.set $wide (i64.mul (i64.extend_i32_u (local.get $value)) (i64.const 0x100000001)))
    (block (block (block (block (block (block (block (block (block (block (block (block (block (block (block (block
      (br_table 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 (local.get $op)))
      (return (i32.store (local.get $at) (local.get $value))))
      (return (i32.store8 offset=1 (local.get $at) (local.get $value))))
      (return (i32.store16 offset=505 (local.get $at) (local.get $value))))
      (return (i64.store offset=504 (local.get $at) (local.get $wide))))
      (return (i64.store offset=506 (local.get $at) (local.get $wide))))
      (return (i64.store8 offset=9000 (local.get $at) (local.get $wide))))
      (return (i64.store16 (local.get $at) (local.get $wide))))
      (return (i64.store32 offset=4096 (local.get $at) (local.get $wide))))
      (return (f32.store (local.get $at) (f32.reinterpret_i32 (local.get $value)))))
      (return (f64.store (local.get $at) (f64.reinterpret_i64 (local.get $wide)))))
      ;; A shorter range at the same address must not hide the longer one.
      (memory.fill (local.get $at) (local.get $value) (local.get $len))
      (return (memory.fill (local.get $at) (local.get $op) (i32.shr_u (local.get $len) (i32.const 4)))))
      (return (memory.copy (local.get $at) (i32.const 131072) (local.get $len))))
      (return (memory.fill (local.get $at) (local.get $value) (i32.const 512))))
      (return (memory.fill (local.get $at) (local.get $value) (i32.const 514))))
      (return (memory.init $text (local.get $at) (i32.const 0) (i32.and (local.get $len) (i32.const 15)))))
    ;; Any other operation grows the memory by $len pages, and changes a byte in every 8 KiB from $at on.
    (drop (memory.grow (local.get $len)))
    (loop $next
      (i32.store8 (local.get $at) (i32.add (i32.load8_u (local.get $at)) (i32.const 1)))
      (local.set $at (i32.add (local.get $at) (i32.const 8192)))
      (br_if $next (i32.lt_u (local.get $at) (i32.shl (memory.size) (i32.const 16))))))

  (func (export "rsm_apply") (export "rsm_query") (param $ptr i32) (param i32) (result i64) (local $then i32)
    (if (i32.load offset=4 (local.get $ptr)) (then (return (i64.const 0))))
    (i32.store (i32.const 8196) (i32.const 8))
    (i64.store (i32.const 8216) (call $hash))
    (call $write (i32.load offset=64 (local.get $ptr)) (i32.load offset=68 (local.get $ptr))
      (i32.load offset=72 (local.get $ptr)) (i32.load offset=76 (local.get $ptr)))
    (local.set $then (i32.load offset=80 (local.get $ptr)))
    (if (i32.ge_u (local.get $then) (i32.const 2)) (then (drop (memory.grow (i32.const 1)))))
    (if (i32.le_u (i32.sub (local.get $then) (i32.const 1)) (i32.const 1)) (then unreachable))
    (i64.const 0x0000200000000020))
)
