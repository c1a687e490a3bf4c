;; The message of a trap: the last 4,000 bytes at most that the call has written to standard error. The client reads
;; this message, so standard output isn't part of it.

(global $message_bytes (mut i32) (i32.const 0))
;; Whether Go's runtime has begun its report of a crash. The report's start says more than its end.
(global $is_crashing (mut i32) (i32.const 0))

(func $clear_message
  (global.set $message_bytes (i32.const 0))
  (global.set $is_crashing (i32.const 0))
  (global.set $is_memory_full (i32.const 0)))

(func $message_text (result i32)
  (i32.add (call $buffers (i32.const 4224)) (i32.const 132)))

(func $add_error_text (param $at i32) (param $len i32)
  (if (i32.eqz (global.get $is_crashing))
    (then
      (global.set $is_crashing (call $begins_crash_report (local.get $at) (local.get $len)))
      (if (i32.or
            (global.get $is_crashing)
            (i32.gt_u (local.get $len) (i32.sub (i32.const 4000) (global.get $message_bytes))))
        (then (global.set $message_bytes (i32.const 0))))))
  ;; The prefix also keeps a text that begins with "refused: " from becoming an answer.
  (if (i32.eqz (global.get $message_bytes))
    (then (call $say (i64.const 0x203a727265647473) (i32.const 8)))) ;; "stderr: "
  (local.set $len
    (call $fitting (local.get $at) (local.get $len) (i32.sub (i32.const 4000) (global.get $message_bytes))))
  (memory.copy (i32.add (call $message_text) (global.get $message_bytes)) (local.get $at) (local.get $len))
  (global.set $message_bytes (i32.add (global.get $message_bytes) (local.get $len))))

;; Go writes "panic: " or "fatal error: " in a call of its own.
(func $begins_crash_report (param $at i32) (param $len i32) (result i32)
  (if (i32.eq (local.get $len) (i32.const 7))
    (then (return (i32.eq (i32.load (local.get $at)) (i32.const 0x696e6170))))) ;; "pani"
  (if (i32.eq (local.get $len) (i32.const 13))
    (then (return (i64.eq (i64.load (local.get $at)) (i64.const 0x7265206c61746166))))) ;; "fatal er"
  (i32.const 0))

;; Appends the first `len` of the 8 bytes of `text`.
(func $say (param $text i64) (param $len i32)
  (i64.store (i32.add (call $message_text) (global.get $message_bytes)) (local.get $text))
  (global.set $message_bytes (i32.add (global.get $message_bytes) (local.get $len))))

(func $say_number (param $number i32)
  (if (i32.ge_u (local.get $number) (i32.const 10))
    (then (call $say_number (i32.div_u (local.get $number) (i32.const 10)))))
  (call $say (i64.extend_i32_u (i32.add (i32.rem_u (local.get $number) (i32.const 10)) (i32.const 48))) (i32.const 1)))

(func (export "proc_exit") (param $status i32)
  (global.set $message_bytes (call $without_line_ends (call $message_text) (global.get $message_bytes)))
  (if (global.get $message_bytes) (then (call $say (i64.const 0x203b) (i32.const 2)))) ;; "; "
  (call $say (i64.const 0x6174732074697865) (i32.const 8)) ;; "exit sta"
  (call $say (i64.const 0x20737574) (i32.const 4)) ;; "tus "
  (call $say_number (local.get $status))
  (unreachable))

;; Returns the address of the shim's panic buffer. The host names the limit on memory only for the text "out of memory".
(func $finish_message (result i32)
  (local $buffer i32)
  (if (global.get $is_memory_full)
    (then
      (global.set $message_bytes (i32.const 0))
      (call $say (i64.const 0x6d20666f2074756f) (i32.const 8)) ;; "out of m"
      (call $say (i64.const 0x79726f6d65) (i32.const 5)))) ;; "emory"
  (local.set $buffer (i32.sub (call $message_text) (i32.const 4)))
  (i32.store (local.get $buffer) (call $without_line_ends (call $message_text) (global.get $message_bytes)))
  (local.get $buffer))
