;; expect: refused "blocks within blocks, at most 4096 are taken"
(module {{abi}} (func {{20000 block }} {{20000 end }}))
