;; The shim's buffers are in the last pages of the memory, which the guest doesn't know of: the linker replaces its
;; instructions `memory.size` and `memory.grow` by the functions below. No other place is safe with every allocator.
;; Go's, for example, takes all of the initial memory, and assumes that nobody else grows it.
;;
;;   offset   bytes  content
;;        0     128  random.wat: the input and the output of ChaCha20. At first, setup.wat: the setup
;;      128   4,096  message.wat: the panic buffer
;;    4,224  16,400  output.wat: the text that the guest has printed
;;   20,624    rest  output.wat: the output list with log lines

(global $hidden_pages (mut i32) (i32.const 1))
;; Invariant: the hidden pages have only zeros from this offset on.
(global $used_bytes (mut i32) (i32.const 0))
;; Whether the guest's memory couldn't grow in this call.
(global $is_memory_full (mut i32) (i32.const 0))

(func $guest_pages (export "memory.size") (result i32)
  (i32.sub (memory.size) (global.get $hidden_pages)))

;; Gives the guest the pages after its own, cleared, and moves the buffers to the new end of the memory.
(func (export "memory.grow") (param $pages i32) (result i32)
  (local $before i32) (local $from i32) (local $given i32) (local $cleared i32)
  (call $read_setup)
  (local.set $before (call $guest_pages))
  (if (i32.eq (memory.grow (local.get $pages)) (i32.const -1))
    (then (global.set $is_memory_full (i32.const 1)) (return (i32.const -1))))
  (local.set $from (i32.shl (local.get $before) (i32.const 16)))
  (local.set $given (i32.shl (local.get $pages) (i32.const 16)))
  (local.set $cleared (call $min (global.get $used_bytes) (local.get $given)))
  (global.set $used_bytes (i32.sub (global.get $used_bytes) (local.get $cleared)))
  (if (i32.or (global.get $text_bytes) (global.get $message_bytes))
    (then
      (memory.copy
        (call $buffers (i32.add (i32.const 4224) (global.get $text_bytes)))
        (local.get $from)
        (i32.add (i32.const 4224) (global.get $text_bytes)))))
  (memory.fill (local.get $from) (i32.const 0) (local.get $cleared))
  (local.get $before))

;; Returns the address of the hidden pages. The caller may write to their first `bytes` bytes.
(func $buffers (param $bytes i32) (result i32)
  (if (i32.gt_u (local.get $bytes) (global.get $used_bytes)) (then (global.set $used_bytes (local.get $bytes))))
  (i32.shl (call $guest_pages) (i32.const 16)))

;; Grows the hidden pages to at least `bytes` bytes. Returns 0 if the memory can't grow.
(func $make_room (param $bytes i32) (result i32)
  (local $lacking i32)
  (local.set $lacking
    (i32.sub (i32.add (i32.shr_u (local.get $bytes) (i32.const 16)) (i32.const 1)) (global.get $hidden_pages)))
  (if (i32.gt_s (local.get $lacking) (i32.const 0))
    (then
      (if (i32.eq (memory.grow (local.get $lacking)) (i32.const -1)) (then (return (i32.const 0))))
      (global.set $hidden_pages (i32.add (global.get $hidden_pages) (local.get $lacking)))))
  (i32.const 1))

(func $min (param $a i32) (param $b i32) (result i32)
  (select (local.get $a) (local.get $b) (i32.lt_u (local.get $a) (local.get $b))))
