//! Build script that passes the name of the Cargo profile to the compiler, as `BUILD_PROFILE`.

use std::path::Path;

fn main() {
    // Cargo's own `PROFILE` does not distinguish `dist` from `release`. The profile's directory
    // does: `OUT_DIR` is `PROFILE/build/PACKAGE/out`.
    let out = std::env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR");
    let mut parts = Path::new(&out)
        .iter()
        .rev()
        .skip_while(|part| *part != "build");
    let name = match parts.nth(1).and_then(|name| name.to_str()) {
        Some("debug") => "dev",
        name => name.unwrap_or("unknown"),
    };
    println!("cargo::rustc-env=BUILD_PROFILE={name}");
    println!("cargo::rerun-if-changed=build.rs");
}
