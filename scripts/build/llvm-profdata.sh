# shellcheck shell=sh disable=SC2034 # the scripts that read this file use the variables
# Finds the llvm-profdata of the compiler's LLVM: rustup's, or else Debian's. For scripts: . scripts/build/llvm-profdata.sh
llvm_version=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
llvm_profdata=$(rustc --print target-libdir)/../bin/llvm-profdata
[ -x "$llvm_profdata" ] || llvm_profdata=$(command -v "llvm-profdata-$llvm_version" || true)
