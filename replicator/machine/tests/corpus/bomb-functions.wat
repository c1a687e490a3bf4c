;; 20,000 tiny functions, which took 1.7 s to compile.
;; expect: refused "functions, at most 16000 are taken"
(module {{abi}} {{20000 (func) }})
