;; Random bytes are the key stream of ChaCha20 (RFC 8439), so that the bytes which a client sees reveal no others.
;; Key and nonce come from the header of the call alone. Before the first header, all but the setup's seed is zero.

;; The key: the entry's seed, and the session.
(global $seed_low (mut i64) (i64.const 0))
(global $seed_high (mut i64) (i64.const 0))
(global $session_low (mut i64) (i64.const 0))
(global $session_high (mut i64) (i64.const 0))
;; Number of the next block.
(global $block (mut i32) (i32.const 0))
;; The nonce: the purpose of the call, and the low halves of `seq` and `index`.
(global $purpose (mut i32) (i32.const 0))
(global $sequence (mut i32) (i32.const 0))
(global $index (mut i32) (i32.const 0))

(func $set_seed (param $header i32) (param $purpose i32)
  (global.set $seed_low (i64.load offset=48 (local.get $header)))
  (global.set $seed_high (i64.load offset=56 (local.get $header)))
  (global.set $session_low (i64.load offset=16 (local.get $header)))
  (global.set $session_high (i64.load offset=24 (local.get $header)))
  (global.set $block (i32.const 0))
  (global.set $purpose (local.get $purpose))
  (global.set $sequence (i32.load offset=40 (local.get $header)))
  (global.set $index (i32.load offset=8 (local.get $header))))

(func (export "random_get") (param $to i32) (param $len i32) (result i32)
  (local $taken i32)
  (call $read_setup)
  (call $require_setup)
  (loop $more
    (if (local.get $len)
      (then
        (local.set $taken (call $min (local.get $len) (i32.const 64)))
        (memory.copy (local.get $to) (call $next_block) (local.get $taken))
        (local.set $to (i32.add (local.get $to) (local.get $taken)))
        (local.set $len (i32.sub (local.get $len) (local.get $taken)))
        (br $more))))
  (i32.const 0))

;; Returns the address of the next 64 bytes of the key stream.
(func $next_block (result i32)
  (local $input i32) (local $state i32) (local $i i32)
  (local.set $input (call $buffers (i32.const 128)))
  (i64.store (local.get $input) (i64.const 0x3320646e61707865)) ;; "expand 3"
  (i64.store offset=8 (local.get $input) (i64.const 0x6b20657479622d32)) ;; "2-byte k"
  (i64.store offset=16 (local.get $input) (global.get $seed_low))
  (i64.store offset=24 (local.get $input) (global.get $seed_high))
  (i64.store offset=32 (local.get $input) (global.get $session_low))
  (i64.store offset=40 (local.get $input) (global.get $session_high))
  (i32.store offset=48 (local.get $input) (global.get $block))
  (i32.store offset=52 (local.get $input) (global.get $purpose))
  (i32.store offset=56 (local.get $input) (global.get $sequence))
  (i32.store offset=60 (local.get $input) (global.get $index))
  (global.set $block (i32.add (global.get $block) (i32.const 1)))
  (local.set $state (i32.add (local.get $input) (i32.const 64)))
  (memory.copy (local.get $state) (local.get $input) (i32.const 64))
  (loop $double_round
    (call $quarter_round (local.get $state) (i32.const 0) (i32.const 16) (i32.const 32) (i32.const 48))
    (call $quarter_round (local.get $state) (i32.const 4) (i32.const 20) (i32.const 36) (i32.const 52))
    (call $quarter_round (local.get $state) (i32.const 8) (i32.const 24) (i32.const 40) (i32.const 56))
    (call $quarter_round (local.get $state) (i32.const 12) (i32.const 28) (i32.const 44) (i32.const 60))
    (call $quarter_round (local.get $state) (i32.const 0) (i32.const 20) (i32.const 40) (i32.const 60))
    (call $quarter_round (local.get $state) (i32.const 4) (i32.const 24) (i32.const 44) (i32.const 48))
    (call $quarter_round (local.get $state) (i32.const 8) (i32.const 28) (i32.const 32) (i32.const 52))
    (call $quarter_round (local.get $state) (i32.const 12) (i32.const 16) (i32.const 36) (i32.const 56))
    (br_if $double_round (i32.lt_u (local.tee $i (i32.add (local.get $i) (i32.const 1))) (i32.const 10))))
  (loop $add_input
    (i32.store offset=64
      (local.get $input)
      (i32.add (i32.load offset=64 (local.get $input)) (i32.load (local.get $input))))
    (br_if $add_input (i32.lt_u (local.tee $input (i32.add (local.get $input) (i32.const 4))) (local.get $state))))
  (local.get $state))

;; `a` to `d` are the offsets of four words in `state`.
(func $quarter_round (param $state i32) (param $a i32) (param $b i32) (param $c i32) (param $d i32)
  (local.set $a (i32.add (local.get $state) (local.get $a)))
  (local.set $b (i32.add (local.get $state) (local.get $b)))
  (local.set $c (i32.add (local.get $state) (local.get $c)))
  (local.set $d (i32.add (local.get $state) (local.get $d)))
  (call $mix (local.get $a) (local.get $b) (local.get $d) (i32.const 16))
  (call $mix (local.get $c) (local.get $d) (local.get $b) (i32.const 12))
  (call $mix (local.get $a) (local.get $b) (local.get $d) (i32.const 8))
  (call $mix (local.get $c) (local.get $d) (local.get $b) (i32.const 7)))

;; *sum += *addend; *rotated = (*rotated ^ *sum) <<< bits
(func $mix (param $sum i32) (param $addend i32) (param $rotated i32) (param $bits i32)
  (i32.store (local.get $sum) (i32.add (i32.load (local.get $sum)) (i32.load (local.get $addend))))
  (i32.store
    (local.get $rotated)
    (i32.rotl (i32.xor (i32.load (local.get $rotated)) (i32.load (local.get $sum))) (local.get $bits))))
