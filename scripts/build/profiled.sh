#!/bin/sh
# Builds target/profiled/hourhand with profile-guided and link-time optimisation, for this machine's architecture.
# A first binary counts its branches while it runs mixed jobs. The compiler then optimises the second one for them.
set -eu
cd "$(dirname "$0")/../.."
. scripts/build/llvm-profdata.sh
[ -n "$llvm_profdata" ] || { echo "profiled: llvm-profdata is missing: run make package, which installs it" >&2; exit 1; }

dir=$PWD/target/profiled
host=$(rustc --print host-tuple)
built=$dir/$host/release/hourhand

# With --target, the flags don't reach build scripts and macros.
build() { # flags for all crates, a further flag for the binary
    RUSTFLAGS="${RUSTFLAGS:-} $1" cargo rustc --release --locked --package hourhand --bin hourhand --target "$host" --target-dir "$dir" -- "$2"
}

rm -rf "$dir/counts" "$dir/hourhand"
# The binary itself names the directory, because the process that compiles handlers gets no variables.
unset LLVM_PROFILE_FILE
build "-Cprofile-generate=$dir/counts" -Clto=off
scripts/build/guests.sh
scripts/bench/peers/mixed_jobs.py "$built"
"$llvm_profdata" merge --output "$dir/mixed.profdata" "$dir/counts"

build "-Cprofile-use=$dir/mixed.profdata -Cembed-bitcode=yes" -Clto=thin
cp "$built" "$dir/hourhand"
