;; Collects up to 16 KiB of standard output and standard error, and turns them into log lines at the end of the call.

(global $text_bytes (mut i32) (i32.const 0))
(global $is_text_cut (mut i32) (i32.const 0))

;; `vectors` is a list of {u32 address; u32 length}. Text beyond the limit counts as written.
(func (export "fd_write") (param $file i32) (param $vectors i32) (param $count i32) (param $written i32) (result i32)
  (local $at i32) (local $len i32) (local $total i32)
  (if (i32.gt_u (i32.sub (local.get $file) (i32.const 1)) (i32.const 1)) (then (return (i32.const 8)))) ;; EBADF
  (loop $more
    (if (local.get $count)
      (then
        (local.set $at (i32.load (local.get $vectors)))
        (if (local.tee $len (i32.load offset=4 (local.get $vectors)))
          (then
            (call $add_text (local.get $at) (local.get $len))
            (if (i32.eq (local.get $file) (i32.const 2))
              (then (call $add_error_text (local.get $at) (local.get $len))))))
        (local.set $total (i32.add (local.get $total) (local.get $len)))
        (local.set $vectors (i32.add (local.get $vectors) (i32.const 8)))
        (local.set $count (i32.sub (local.get $count) (i32.const 1)))
        (br $more))))
  (i32.store (local.get $written) (local.get $total))
  (i32.const 0))

(func $add_text (param $at i32) (param $len i32)
  (local $taken i32) (local $end i32)
  (if (global.get $is_text_cut) (then (return)))
  (local.set $taken
    (call $fitting (local.get $at) (local.get $len) (i32.sub (i32.const 16384) (global.get $text_bytes))))
  (local.set $end (i32.add (i32.add (call $buffers (i32.const 20624)) (i32.const 4224)) (global.get $text_bytes)))
  (memory.copy (local.get $end) (local.get $at) (local.get $taken))
  (global.set $text_bytes (i32.add (global.get $text_bytes) (local.get $taken)))
  (if (i32.lt_u (local.get $taken) (local.get $len))
    (then
      (local.set $end (i32.add (local.get $end) (local.get $taken)))
      (i64.store (local.get $end) (i64.const 0x74757074756f5b0a)) ;; "\n[output"
      (i64.store offset=8 (local.get $end) (i64.const 0x5d74756320736920)) ;; " is cut]"
      (global.set $text_bytes (i32.add (global.get $text_bytes) (i32.const 16)))
      (global.set $is_text_cut (i32.const 1)))))

;; Returns how many of the `len` bytes at `at` fit into `room` bytes, without dividing a character of UTF-8.
(func $fitting (param $at i32) (param $len i32) (param $room i32) (result i32)
  (if (i32.le_u (local.get $len) (local.get $room)) (then (return (local.get $len))))
  (loop $back
    (if (i32.and
          (i32.ne (local.get $room) (i32.const 0))
          (i32.lt_s (i32.load8_s (i32.add (local.get $at) (local.get $room))) (i32.const -64))) ;; 0x80 to 0xbf
      (then (local.set $room (i32.sub (local.get $room) (i32.const 1))) (br $back))))
  (local.get $room))

;; Returns the guest's output list with the log lines before it. Drops the lines if the memory has no room for the
;; copy, or if the list isn't within the guest's memory, which the host reports.
(func $add_log_lines (param $region i64) (result i64)
  (local $text_bytes i32) (local $list i32) (local $len i32) (local $buffers i32) (local $start i32) (local $end i32)
  (if (i32.eqz (local.tee $text_bytes (global.get $text_bytes))) (then (return (local.get $region))))
  (global.set $text_bytes (i32.const 0))
  (global.set $is_text_cut (i32.const 0))
  (local.set $list (i32.wrap_i64 (i64.shr_u (local.get $region) (i64.const 32))))
  (local.set $len (i32.wrap_i64 (local.get $region)))
  (if (i64.gt_u
        (i64.add (i64.extend_i32_u (local.get $list)) (i64.extend_i32_u (local.get $len)))
        (i64.shl (i64.extend_i32_u (call $guest_pages)) (i64.const 16)))
    (then (return (local.get $region))))
  ;; The records of the lines end before 45,216: they add at most 32 bytes to each of 256 lines.
  (if (i32.eqz (call $make_room (i32.add (i32.const 45216) (local.get $len)))) (then (return (local.get $region))))
  (local.set $buffers (call $buffers (i32.add (i32.const 45216) (local.get $len))))
  (local.set $start (i32.add (local.get $buffers) (i32.const 20624)))
  (local.set $end
    (call $write_lines (local.get $start) (i32.add (local.get $buffers) (i32.const 4224)) (local.get $text_bytes)))
  (memory.copy (local.get $end) (local.get $list) (local.get $len))
  (i64.or
    (i64.shl (i64.extend_i32_u (local.get $start)) (i64.const 32))
    (i64.extend_i32_u (i32.add (i32.sub (local.get $end) (local.get $start)) (local.get $len)))))

;; Writes a record for each line of the text, and returns their end. The 256th record gets the rest of the text.
(func $write_lines (param $to i32) (param $line i32) (param $len i32) (result i32)
  (local $at i32) (local $end i32) (local $lines i32)
  (local.set $at (local.get $line))
  (local.set $end (i32.add (local.get $line) (local.get $len)))
  (loop $scan
    (if (i32.eq (i32.load8_u (local.get $at)) (i32.const 10))
      (then
        (if (i32.lt_u (local.tee $lines (i32.add (local.get $lines) (i32.const 1))) (i32.const 256))
          (then
            (local.set $to
              (call $write_line (local.get $to) (local.get $line) (i32.sub (local.get $at) (local.get $line))))
            (local.set $line (i32.add (local.get $at) (i32.const 1)))))))
    (br_if $scan (i32.lt_u (local.tee $at (i32.add (local.get $at) (i32.const 1))) (local.get $end))))
  (call $write_line (local.get $to) (local.get $line) (i32.sub (local.get $end) (local.get $line))))

;; Writes the record of a log line, unless the line is empty. Returns the end of the record.
(func $write_line (param $to i32) (param $line i32) (param $len i32) (result i32)
  (local $size i32)
  (if (i32.eqz (local.tee $len (call $without_line_ends (local.get $line) (local.get $len))))
    (then (return (local.get $to))))
  (local.set $size (i32.and (i32.add (local.get $len) (i32.const 31)) (i32.const -8)))
  (memory.fill (local.get $to) (i32.const 0) (local.get $size))
  (i32.store (local.get $to) (i32.const 2))
  (i32.store offset=4 (local.get $to) (local.get $len))
  (memory.copy (i32.add (local.get $to) (i32.const 24)) (local.get $line) (local.get $len))
  (i32.add (local.get $to) (local.get $size)))

;; Returns the length of a text without the line feeds and carriage returns at its end.
(func $without_line_ends (param $at i32) (param $len i32) (result i32)
  (local $last i32)
  (loop $back
    (if (local.get $len)
      (then
        (local.set $last (i32.load8_u (i32.sub (i32.add (local.get $at) (local.get $len)) (i32.const 1))))
        (if (i32.or (i32.eq (local.get $last) (i32.const 10)) (i32.eq (local.get $last) (i32.const 13)))
          (then (local.set $len (i32.sub (local.get $len) (i32.const 1))) (br $back))))))
  (local.get $len))
