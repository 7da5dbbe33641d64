#!/bin/sh
# Compiles like rustc, and lints. If clippy-driver itself were the wrapper, `cargo clippy` would overwrite this build.
# Programs are linked for a fixed address. Tests start thousands of them, and each would first relocate some 290,000 pointers.
case "$(uname -sm) $* " in
"Linux x86_64 "*" --target "*) ;;
"Linux x86_64 "*" --crate-type bin "* | "Linux x86_64 "*" --test "*) set -- "$@" -C link-arg=-no-pie ;;
esac
exec clippy-driver "$@"
