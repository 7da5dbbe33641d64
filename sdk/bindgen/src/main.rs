//! Prints the SDK's bindings: what wit-bindgen makes of the SDK's world, with the directory of WIT files that it is given.

use std::error::Error;
use std::io::{Write, stdout};

use wit_bindgen_core::wit_parser::Resolve;
use wit_bindgen_core::{Files, WorldGenerator};

/// It is not in `wit/job.wit`, because each change of that file builds the engines of JavaScript and Python again.
const WORLD: &str = "
    package hourhand:sdk;
    world handler {
        include hourhand:job/job-handler@0.1.0;
        import hourhand:job/requests@0.1.0;
    }";

fn main() -> Result<(), Box<dyn Error>> {
    let wit = std::env::args()
        .nth(1)
        .ok_or("usage: bindgen WIT_DIRECTORY")?;
    let mut resolve = Resolve::default();
    resolve.push_path(wit)?;
    let package = resolve.push_str("sdk.wit", WORLD)?;
    let world = resolve.select_world(&[package], None)?;

    let mut files = Files::default();
    let runtime_path = Some("crate::rt".to_owned());
    wit_bindgen_rust::Opts {
        runtime_path,
        generate_all: true,
        ..Default::default()
    }
    .build()
    .generate(&mut resolve, world, &mut files)?;
    for (_, text) in files.iter() {
        stdout().write_all(text)?;
    }
    Ok(())
}
