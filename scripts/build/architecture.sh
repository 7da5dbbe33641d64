# shellcheck shell=sh disable=SC2034 # the scripts that read this file use the variables
# The names and tools of the architecture in PACKAGE_ARCH, by default this machine's. For scripts: . scripts/build/architecture.sh
case ${PACKAGE_ARCH:-$(uname -m)} in
amd64 | x86_64) architecture=amd64 machine=x86_64 ;;
arm64 | aarch64) architecture=arm64 machine=aarch64 ;;
*)
    echo "package: expected the architecture amd64 or arm64, got ${PACKAGE_ARCH:-$(uname -m)}" >&2
    exit 2
    ;;
esac
rust_target=$machine-unknown-linux-gnu
# The prefix of gcc and binutils, and the command that runs a binary. Both are empty for this machine's architecture.
cross="" emulator=""
[ "$machine" = "$(uname -m)" ] || cross=$machine-linux-gnu- emulator="qemu-$machine -L /usr/$machine-linux-gnu"
