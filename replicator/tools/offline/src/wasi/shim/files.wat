;; The rest of WASI: there are no arguments, environment, files or sockets. The files 0 to 2 behave like a terminal
;; without input, so that C libraries flush after each line.
;;
;; Errors: 8 EBADF, 28 EINVAL, 52 ENOSYS, 54 ENOTDIR, 57 ENOTSOCK, 58 ENOTSUP, 70 ESPIPE.

;; Returns `errno` for the files 0 to 2, and EBADF for all others.
(func $file_errno (param $file i32) (param $errno i32) (result i32)
  (select (local.get $errno) (i32.const 8) (i32.lt_u (local.get $file) (i32.const 3))))

(func (export "args_sizes_get") (export "environ_sizes_get") (param $count i32) (param $bytes i32) (result i32)
  (i32.store (local.get $count) (i32.const 0))
  (i32.store (local.get $bytes) (i32.const 0))
  (i32.const 0))
(func (export "args_get") (export "environ_get") (param i32 i32) (result i32) (i32.const 0))
(func (export "sched_yield") (result i32) (i32.const 0))
(func (export "proc_raise") (param i32) (result i32) (i32.const 52))

(func (export "fd_read") (param $file i32) (param i32 i32) (param $read i32) (result i32)
  (if (local.get $file) (then (return (i32.const 8))))
  (i32.store (local.get $read) (i32.const 0))
  (i32.const 0))

(func (export "fd_fdstat_get") (param $file i32) (param $status i32) (result i32)
  (if (i32.gt_u (local.get $file) (i32.const 2)) (then (return (i32.const 8))))
  (memory.fill (local.get $status) (i32.const 0) (i32.const 24))
  (i32.store8 (local.get $status) (i32.const 2)) ;; a character device
  (i64.store offset=8 (local.get $status) (select (i64.const 64) (i64.const 2) (local.get $file))) ;; may write, or read
  (i32.const 0))

(func (export "fd_filestat_get") (param $file i32) (param $status i32) (result i32)
  (if (i32.gt_u (local.get $file) (i32.const 2)) (then (return (i32.const 8))))
  (memory.fill (local.get $status) (i32.const 0) (i32.const 64))
  (i32.store8 offset=16 (local.get $status) (i32.const 2)) ;; a character device
  (i32.const 0))

;; Libraries ask for opened folders until they get EBADF.
(func (export "fd_prestat_get") (param i32 i32) (result i32) (i32.const 8))
(func (export "fd_prestat_dir_name") (param i32 i32 i32) (result i32) (i32.const 8))

(func (export "fd_close") (param i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 0)))

(func (export "fd_datasync") (export "fd_sync") (param i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 28)))
(func (export "fd_filestat_set_size") (param i32 i64) (result i32)
  (call $file_errno (local.get 0) (i32.const 28)))

(func (export "fd_fdstat_set_flags") (export "fd_renumber") (param i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 58)))
(func (export "fd_fdstat_set_rights") (param i32 i64 i64) (result i32)
  (call $file_errno (local.get 0) (i32.const 58)))
(func (export "fd_filestat_set_times") (param i32 i64 i64 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 58)))

(func (export "fd_advise") (param i32 i64 i64 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 70)))
(func (export "fd_allocate") (param i32 i64 i64) (result i32)
  (call $file_errno (local.get 0) (i32.const 70)))
(func (export "fd_pread") (export "fd_pwrite") (param i32 i32 i32 i64 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 70)))
(func (export "fd_seek") (param i32 i64 i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 70)))
(func (export "fd_tell") (param i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 70)))

(func (export "fd_readdir") (param i32 i32 i32 i64 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 54)))
(func (export "path_create_directory") (export "path_remove_directory") (export "path_unlink_file")
  (param i32 i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 54)))
(func (export "path_filestat_get") (param i32 i32 i32 i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 54)))
(func (export "path_filestat_set_times") (param i32 i32 i32 i32 i64 i64 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 54)))
(func (export "path_link") (param i32 i32 i32 i32 i32 i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 54)))
(func (export "path_open") (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 54)))
(func (export "path_readlink") (export "path_rename") (param i32 i32 i32 i32 i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 54)))
(func (export "path_symlink") (param i32 i32 i32 i32 i32) (result i32)
  (call $file_errno (local.get 2) (i32.const 54)))

(func (export "sock_accept") (param i32 i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 57)))
(func (export "sock_recv") (param i32 i32 i32 i32 i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 57)))
(func (export "sock_send") (param i32 i32 i32 i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 57)))
(func (export "sock_shutdown") (param i32 i32) (result i32)
  (call $file_errno (local.get 0) (i32.const 57)))
