;; The clocks, in nanoseconds. They stand still during a call, except that sleeping moves them at once.

;; Time of the current entry, or 0 if the instance has had neither a setup nor a header.
(global $entry_time (mut i64) (i64.const 0))
;; Clock 0: `entry_time` plus what this call has slept.
(global $real_time (mut i64) (i64.const 0))
;; Follows the entries' time, but not backwards when a wrong time is corrected. Go refuses a clock that begins at 0.
(global $steady_time (mut i64) (i64.const 1_000_000_000))
;; Clock 1. A sleep puts it ahead of `steady_time`, and then it waits until that has caught up.
(global $monotonic_time (mut i64) (i64.const 1_000_000_000))

(func $set_time (param $time_us i64)
  (local $time i64)
  (if (i64.gt_s (local.get $time_us) (i64.const 0))
    (then
      (local.set $time ;; at most the year 2255, so that signed nanoseconds don't overflow
        (i64.mul (call $earlier (local.get $time_us) (i64.const 9_000_000_000_000_000)) (i64.const 1000)))))
  (if (i64.gt_u (local.get $time) (global.get $entry_time))
    (then
      (global.set $steady_time
        (call $earlier
          (i64.add (global.get $steady_time) (i64.sub (local.get $time) (global.get $entry_time)))
          (i64.const 9_100_000_000_000_000_000)))))
  (global.set $entry_time (local.get $time))
  (global.set $real_time (local.get $time))
  (if (i64.gt_u (global.get $steady_time) (global.get $monotonic_time))
    (then (global.set $monotonic_time (global.get $steady_time)))))

(func $earlier (param $a i64) (param $b i64) (result i64)
  (select (local.get $a) (local.get $b) (i64.lt_u (local.get $a) (local.get $b))))

(func $now (param $clock i32) (result i64)
  (call $read_setup)
  (select (global.get $monotonic_time) (global.get $real_time) (local.get $clock)))

;; The clocks 2 and 3 would measure CPU time. They give EINVAL.
(func (export "clock_time_get") (param $clock i32) (param $precision i64) (param $time i32) (result i32)
  (if (i32.gt_u (local.get $clock) (i32.const 1)) (then (return (i32.const 28))))
  (if (i32.eqz (local.get $clock)) (then (call $require_setup)))
  (i64.store (local.get $time) (call $now (local.get $clock)))
  (i32.const 0))

(func (export "clock_res_get") (param $clock i32) (param $resolution i32) (result i32)
  (if (i32.gt_u (local.get $clock) (i32.const 1)) (then (return (i32.const 28))))
  (i64.store (local.get $resolution) (i64.const 1000))
  (i32.const 0))

;; Sleeps until the first of the subscriptions is due, and writes an event for each one that is due then.
;; A subscription has 48 bytes: 0 user data, 8 type (0 clock, 1 read, 2 write), 16 clock or file, 24 timeout, 40 flags.
;; An event has 32 bytes: 0 user data, 8 errno, 10 type.
(func (export "poll_oneoff") (param $first i32) (param $event i32) (param $count i32) (param $events i32) (result i32)
  (local $at i32) (local $end i32) (local $sleep i64) (local $due i32)
  (if (i32.eqz (local.get $count)) (then (return (i32.const 28)))) ;; EINVAL
  (local.set $end (i32.add (local.get $first) (i32.mul (local.get $count) (i32.const 48))))
  (local.set $sleep (i64.const -1))
  (local.set $at (local.get $first))
  (loop $find_first
    (local.set $sleep (call $earlier (local.get $sleep) (call $time_until_due (local.get $at))))
    (br_if $find_first (i32.lt_u (local.tee $at (i32.add (local.get $at) (i32.const 48))) (local.get $end))))
  (local.set $at (local.get $first))
  (loop $report
    (if (i64.eq (call $time_until_due (local.get $at)) (local.get $sleep))
      (then
        (memory.fill (local.get $event) (i32.const 0) (i32.const 32))
        (i64.store (local.get $event) (i64.load (local.get $at)))
        (i32.store16 offset=8 (local.get $event) (call $subscription_errno (local.get $at)))
        (i32.store8 offset=10 (local.get $event) (i32.load8_u offset=8 (local.get $at)))
        (local.set $event (i32.add (local.get $event) (i32.const 32)))
        (local.set $due (i32.add (local.get $due) (i32.const 1)))))
    (br_if $report (i32.lt_u (local.tee $at (i32.add (local.get $at) (i32.const 48))) (local.get $end))))
  (i32.store (local.get $events) (local.get $due))
  (global.set $real_time (call $after_sleep (global.get $real_time) (local.get $sleep)))
  (global.set $monotonic_time (call $after_sleep (global.get $monotonic_time) (local.get $sleep)))
  (i32.const 0))

;; Files are always ready, and errors are reported at once.
(func $time_until_due (param $subscription i32) (result i64)
  (local $timeout i64)
  (if (i32.or (i32.load8_u offset=8 (local.get $subscription)) (call $subscription_errno (local.get $subscription)))
    (then (return (i64.const 0))))
  (local.set $timeout (i64.load offset=24 (local.get $subscription)))
  (if (i32.eqz (i32.and (i32.load16_u offset=40 (local.get $subscription)) (i32.const 1))) ;; not an absolute time
    (then (return (local.get $timeout))))
  (i64.sub
    (local.get $timeout)
    (call $earlier (local.get $timeout) (call $now (i32.load offset=16 (local.get $subscription))))))

(func $subscription_errno (param $subscription i32) (result i32)
  (if (result i32) (i32.load8_u offset=8 (local.get $subscription))
    (then (call $file_errno (i32.load offset=16 (local.get $subscription)) (i32.const 0)))
    (else
      (select (i32.const 28) (i32.const 0) (i32.gt_u (i32.load offset=16 (local.get $subscription)) (i32.const 1))))))

;; Traps if the sleep would end after the last time that a signed number can hold.
(func $after_sleep (param $time i64) (param $sleep i64) (result i64)
  (if (i64.gt_u (local.get $sleep) (i64.sub (i64.const 0x7fffffffffffffff) (local.get $time)))
    (then
      (call $clear_message)
      (call $say (i64.const 0x207373656c646e65) (i32.const 8)) ;; "endless "
      (call $say (i64.const 0x7065656c73) (i32.const 5)) ;; "sleep"
      (unreachable)))
  (i64.add (local.get $time) (local.get $sleep)))
