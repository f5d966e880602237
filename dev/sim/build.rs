//! Makes the linker redirect the calls that `src/interpose.rs` replaces. Only this package's programs are affected.
//!
//! Each of them, including each test program, must use the `sim` library, or the replacements are missing when it is linked.

const WRAPPED: [&str; 8] = [
    "clock_gettime",
    "getenv",
    "getpid",
    "rocksdb_flushoptions_set_wait",
    "rocksdb_options_create",
    "rocksdb_options_set_atomic_flush",
    "sched_getaffinity",
    "syscall",
];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    for name in WRAPPED {
        println!("cargo::rustc-link-arg=-Wl,--wrap={name}");
    }
    // The `getrandom` crate finds this function with `dlsym`, which a wrap would not affect.
    println!("cargo::rustc-link-arg=-Wl,--export-dynamic-symbol=getrandom");
}
