#!/bin/sh
# Compiles like rustc, and lints. If clippy-driver itself were the wrapper, `cargo clippy` would overwrite this build.
exec clippy-driver "$@"
