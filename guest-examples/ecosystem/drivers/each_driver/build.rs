//! The tests build this crate without optimisation, and SeaORM then needs a larger stack.

fn main() {
    if std::env::var("CARGO_CFG_TARGET_FAMILY").is_ok_and(|family| family == "wasm") {
        println!("cargo::rustc-link-arg=-zstack-size=4194304");
    }
}
