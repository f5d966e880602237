//! Makes the linker redirect the calls that `src/interpose.rs` replaces. Only this package's programs are affected.
//!
//! Each of them, including each test program, must use the `sim` library, or the replacements are missing when it is linked.

const WRAPPED: [&str; 9] = [
    "clock_gettime",
    "getenv",
    "getpid",
    "rocksdb_flushoptions_set_wait",
    "rocksdb_options_create",
    "rocksdb_options_set_atomic_flush",
    "rocksdb_options_set_max_manifest_file_size",
    "sched_getaffinity",
    "syscall",
];

/// C++ functions of RocksDB, with their replacements. RocksDB calls them itself, which a wrap would not affect.
const REPLACED: [(&str, &str); 2] = [
    ("_ZN7rocksdb19GenerateRawUniqueIdEPmS0_b", "simulated_rocksdb_unique_id"),
    (
        "_ZN7rocksdb4port15GenerateRfcUuidEPNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE",
        "simulated_rocksdb_uuid",
    ),
];

/// Replaced only to save time. If another release of RocksDB changes the signature, its own function runs.
const VERIFY_OPTIONS: (&str, &str) = (
    "_ZN7rocksdb20RocksDBOptionsParser28VerifyRocksDBOptionsFromFileERKNS_13ConfigOptionsERKNS_9DBOptionsERKSt6vectorINSt7__cxx11\
     12basic_stringIcSt11char_traitsIcESaIcEEESaISD_EERKS7_INS_19ColumnFamilyOptionsESaISI_EERKSD_PNS_10FileSystemE",
    "simulated_rocksdb_verify_options",
);

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    for name in WRAPPED {
        println!("cargo::rustc-link-arg=-Wl,--wrap={name}");
    }
    let is_x86 = std::env::var("CARGO_CFG_TARGET_ARCH").is_ok_and(|architecture| architecture == "x86_64");
    for (name, replacement) in REPLACED.into_iter().chain(is_x86.then_some(VERIFY_OPTIONS)) {
        println!("cargo::rustc-link-arg=-Wl,--defsym={name}={replacement},--export-dynamic-symbol={name}");
    }
    println!("cargo::rustc-link-arg=-Wl,--export-dynamic-symbol=time");
    // The `getrandom` crate finds this function with `dlsym`, which a wrap would not affect.
    println!("cargo::rustc-link-arg=-Wl,--export-dynamic-symbol=getrandom");
}
