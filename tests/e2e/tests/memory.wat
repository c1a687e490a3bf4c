;; A module that answers a short request with a long output.
;;
;; A request or query is the header of an output record: its tag, its length and its receiver. The payload consists of
;; zeros. A request in JSON gets a reply of 256 KiB.
;;
;; Memory: description at 16, interface at 128, input at 65536, output list at 2 MiB.
(module
  (memory (export "memory") 64)
  (data (i32.const 16) "app=memory version=1 schema=1 accepts_from=1")
  (data (i32.const 128) "{\"app\":\"memory\",\"version\":\"1\",\"methods\":[],\"events\":[],\"$defs\":{}}")

  (func (export "rsm_abi_1"))
  (func (export "rsm_describe") (result i64) (i64.const 0x000000100000002c))
  (func (export "rsm_interface") (result i64) (i64.const 0x0000008000000042))
  (func (export "rsm_input") (param i32) (result i32) (i32.const 65536))
  (func (export "rsm_init") (param i32 i32) (result i32) (i32.const 0))
  (func (export "rsm_snapshot") (param i32) (result i64) (i64.const 0))
  (func (export "rsm_restore") (param i32 i32 i32 i32) (result i32) (i32.const 0))

  (func (export "rsm_apply") (export "rsm_query") (param $ptr i32) (param $len i32) (result i64)
    (if (i32.eq (local.get $len) (i32.const 64)) (then (return (i64.const 0))))
    (memory.copy (i32.const 0x200000) (i32.add (local.get $ptr) (i32.const 64)) (i32.const 24))
    (if (i32.eq (i32.load8_u (i32.const 0x200000)) (i32.const 0x7b)) (then
      (memory.fill (i32.const 0x200000) (i32.const 0) (i32.const 24))
      (i32.store (i32.const 0x200004) (i32.const 0x40000))))
    (i64.add (i64.const 0x0020000000000018) (i64.load32_u (i32.const 0x200004))))
)
