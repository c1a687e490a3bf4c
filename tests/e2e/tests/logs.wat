;; A module that logs each request and query. The first letter of the method chooses what else the call does:
;; `f` and `$` panic, and `m` logs 400 further lines of 1,000 bytes.
;;
;; Memory: description at 16, panic buffer at 256, `rsm_lines` at 512, interface at 1024, input at 65536, output at
;; 262144.
(module
  (memory (export "memory") 16)
  (global (export "rsm_lines") i32 (i32.const 512))
  (data (i32.const 16) "app=talker version=1 schema=1 accepts_from=1 users=1")
  (data (i32.const 256) "\09\00\00\00swordfish")
  (data (i32.const 520) "warning: before\ff")
  (data (i32.const 1024)
    "{\"app\":\"talker\",\"version\":\"1\",\"methods\":[],\"events\":[],\"$defs\":{},\"http\":{\"paths\":[\"/api\"]}}")

  (func (export "rsm_abi_1"))
  (func (export "rsm_describe") (result i64) (i64.const 0x0000001000000034))
  (func (export "rsm_interface") (result i64) (i64.const 0x000004000000005c))
  (func (export "rsm_input") (param i32) (result i32) (i32.const 65536))
  (func (export "rsm_init") (param i32 i32) (result i32) (i32.const 0))
  (func (export "rsm_panic_buf") (result i32) (i32.const 256))
  (func (export "rsm_snapshot") (param i32) (result i64) (i64.const 0))
  (func (export "rsm_restore") (param i32 i32 i32 i32) (result i32) (i32.const 0))

  ;; Writes a log line with $len bytes from $src to $at. Returns the address after it.
  (func $line (param $at i32) (param $src i32) (param $len i32) (result i32)
    (memory.fill (local.get $at) (i32.const 0) (i32.add (local.get $len) (i32.const 32)))
    (i32.store (local.get $at) (i32.const 2))
    (i32.store offset=4 (local.get $at) (local.get $len))
    (memory.copy (i32.add (local.get $at) (i32.const 24)) (local.get $src) (local.get $len))
    (i32.and (i32.add (i32.add (local.get $at) (local.get $len)) (i32.const 31)) (i32.const -8)))

  (func (export "rsm_apply") (export "rsm_query") (param $ptr i32) (param $len i32) (result i64)
    (local $body i32) (local $letter i32) (local $end i32) (local $count i32)
    (if (i32.load offset=4 (local.get $ptr)) (then (return (i64.const 0)))) ;; It is no request.
    (local.set $body (i32.add (local.get $ptr) (i32.load (local.get $ptr))))
    (local.set $letter (i32.load8_u offset=2 (local.get $body)))
    (if (i32.or (i32.eq (local.get $letter) (i32.const 0x66)) (i32.eq (local.get $letter) (i32.const 0x24)))
      (then (i32.store (i32.const 512) (i32.const 520)) (i32.store (i32.const 516) (i32.const 16)) unreachable))
    (local.set $end (call $line (i32.const 262144) (local.get $body) (i32.sub (local.get $len) (i32.load (local.get $ptr)))))
    (if (i32.eq (local.get $letter) (i32.const 0x6d))
      (then (loop $more
        (local.set $end (call $line (local.get $end) (i32.const 2048) (i32.const 1000)))
        (local.set $count (i32.add (local.get $count) (i32.const 1)))
        (br_if $more (i32.lt_u (local.get $count) (i32.const 400))))))
    (i64.or (i64.const 0x0004000000000000) (i64.extend_i32_u (i32.sub (local.get $end) (i32.const 262144))))))
