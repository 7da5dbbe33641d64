//! Compares the WIT world of a core module with ours.
//!
//! A core module carries its world in custom sections, which wit-component would trust. A damaged or hostile one can
//! send it into endless recursion, and that ends the process. So the sections are decoded separately, compared with
//! `wit/job.wit` type by type, and replaced by ours.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use wasmparser::{Parser, Payload};
use wit_component::{StringEncoding, embed_component_metadata};
use wit_parser::abi::{AbiVariant, WasmSignature};
use wit_parser::{Function, Interface, Resolve, Type, TypeDefKind, WorldId, WorldItem};

use crate::{ModuleEntryPoint, ModuleLoadError};

/// The interface between host and handler.
pub(crate) const JOB_WIT: &str = include_str!("../../wit/job.wit");
/// `wasi:cli/exit` as the adapter uses it: see `sections`.
const EXIT_WIT: &str = "
    package hourhand:exit;
    world exits { import wasi:cli/exit@0.2.12; }
    package wasi:cli@0.2.12 {
        interface exit {
            exit: func(status: result);
            exit-with-code: func(status-code: u8);
        }
    }";
/// All of WASI. Direct imports of a module are checked against it.
const WASI_WIT: [(&str, &str); 8] = [
    ("io.wit", include_str!("../../wit/wasi/deps/io.wit")),
    ("clocks.wit", include_str!("../../wit/wasi/deps/clocks.wit")),
    ("random.wit", include_str!("../../wit/wasi/deps/random.wit")),
    (
        "filesystem.wit",
        include_str!("../../wit/wasi/deps/filesystem.wit"),
    ),
    (
        "sockets.wit",
        include_str!("../../wit/wasi/deps/sockets.wit"),
    ),
    ("cli.wit", include_str!("../../wit/wasi/deps/cli.wit")),
    ("http.wit", include_str!("../../wit/wasi/deps/http.wit")),
    ("world.wit", include_str!("../../wit/wasi/world.wit")),
];
/// The patch version of WASI 0.2 in these files.
pub(crate) const WASI_PATCH: u32 = 12;
/// The maximum size of a world section, in bytes. The SDK's has 773.
const SECTION_BYTES_MAX: usize = 64 << 10;
const HANDLER: &str = "hourhand:job/handler";

/// Imports of a module beside `hourhand:job` and preview 1.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WasiImportNeeds {
    /// `wasi:cli/exit`, for `proc_exit`.
    pub(crate) exit: bool,
    /// Any other part of WASI 0.2.
    pub(crate) wasi: bool,
}

struct WitWorld {
    resolve: Resolve,
    id: WorldId,
}

/// The parsed worlds. A test checks that all of them parse.
static JOB: LazyLock<Result<WitWorld, String>> =
    LazyLock::new(|| parse_world(JOB_WIT, "interpreter"));
static EXIT: LazyLock<Result<WitWorld, String>> = LazyLock::new(|| parse_world(EXIT_WIT, "exits"));

static WASI: LazyLock<Result<WitWorld, String>> =
    LazyLock::new(|| parse_world_from_files(&WASI_WIT, "imports"));

fn parse_world(wit: &str, world: &str) -> Result<WitWorld, String> {
    parse_world_from_files(&[("job.wit", wit)], world)
}

/// Parses `files` and selects the world from the last one. Each file may use only those before it.
fn parse_world_from_files(files: &[(&str, &str)], world: &str) -> Result<WitWorld, String> {
    let mut resolve = Resolve::default();
    let mut last_package = None;
    for (name, wit) in files {
        let package = resolve
            .push_str(name, wit)
            .map_err(|error| format!("{error:#}"))?;
        last_package = Some(package);
    }

    let id = resolve
        .select_world(last_package.as_slice(), Some(world))
        .map_err(|error| format!("{error:#}"))?;
    Ok(WitWorld { resolve, id })
}

/// All that modules may import.
#[cfg(test)]
pub(crate) fn all_importable() -> [&'static Resolve; 2] {
    [&JOB, &WASI].map(|world| &world.as_ref().expect("it parses").resolve)
}

/// The interfaces that a world imports, with their full names.
fn imported_interfaces(world: &WitWorld) -> impl Iterator<Item = (String, &Interface)> {
    world.resolve.worlds[world.id]
        .imports
        .values()
        .filter_map(|item| {
            let WorldItem::Interface { id, .. } = item else {
                return None;
            };
            Some((world.resolve.id_of(*id)?, &world.resolve.interfaces[*id]))
        })
}

/// How a core module imports this function of `wit/job.wit`; `None` if the file has no such function.
pub(crate) fn core_signature(interface: &str, name: &str) -> Option<WasmSignature> {
    let job = JOB.as_ref().ok()?;
    let (_, interface) = imported_interfaces(job).find(|(full_name, _)| full_name == interface)?;
    let function = interface.functions.get(name)?;
    Some(
        job.resolve
            .wasm_signature(AbiVariant::GuestImport, function),
    )
}

fn built_in(
    world: &'static LazyLock<Result<WitWorld, String>>,
) -> Result<&'static WitWorld, ModuleLoadError> {
    world
        .as_ref()
        .map_err(|error| ModuleLoadError::Compile(error.clone()))
}

/// Adds our world to the core module of a handler, and to any module what it needs of WASI.
pub(crate) fn embed(
    module: &mut Vec<u8>,
    role: ModuleEntryPoint,
    needs: WasiImportNeeds,
) -> Result<(), ModuleLoadError> {
    let job = if role == ModuleEntryPoint::Handler {
        Some(built_in(&JOB)?)
    } else {
        None
    };
    let wasi = if needs.wasi {
        Some(built_in(&WASI)?)
    } else if needs.exit {
        Some(built_in(&EXIT)?)
    } else {
        None
    };

    for world in [job, wasi].into_iter().flatten() {
        embed_component_metadata(module, &world.resolve, world.id, StringEncoding::UTF8)
            .map_err(|error| ModuleLoadError::Compile(format!("{error:#}")))?;
    }
    Ok(())
}

/// Refuses a module whose world differs: one of its sections must export our handler, with our types.
pub(crate) fn check(sections: &[&[u8]]) -> Result<(), ModuleLoadError> {
    let ours = built_in(&JOB)?;
    if sections.is_empty() {
        return refused(
            "it exports a handler but carries no WIT world: was it stripped of all custom sections? \
             Keep `component-type` and `hourhand.handlers` (strip = \"debuginfo\" in Cargo's release profile does)",
        );
    }

    for section in sections {
        let theirs = decode_untrusted(section)?;
        if let Some(handler) = find_interface(&theirs, HANDLER, ImportOrExport::Export) {
            check_utf8(section)?;
            return check_signatures(&theirs, handler, ours);
        }
    }
    refused("its WIT world does not export hourhand:job/handler")
}

/// Decodes the world in a module's section. wit-parser may panic on a damaged one.
fn decode_untrusted(section: &[u8]) -> Result<WitWorld, ModuleLoadError> {
    if section.len() > SECTION_BYTES_MAX {
        return refused("its WIT world is too large");
    }

    let decode = || wit_parser::decoding::decode_world(section);
    match catch_unwind(AssertUnwindSafe(decode)) {
        Ok(Ok((resolve, id))) => Ok(WitWorld { resolve, id }),
        Ok(Err(error)) => refused(&format!("its WIT world does not decode: {error:#}")),
        Err(_) => refused("its WIT world does not decode"),
    }
}

fn refused<T>(cause: &str) -> Result<T, ModuleLoadError> {
    Err(ModuleLoadError::Refused(format!(
        "{cause}; build it with the hourhand-sdk of this runner's version"
    )))
}

/// Checks that strings are passed as UTF-8, the default of all languages.
///
/// This reads a private section of wit-component: a version byte, then the encoding. If the tests
/// below fail after an upgrade, follow its `metadata.rs`.
fn check_utf8(section: &[u8]) -> Result<(), ModuleLoadError> {
    const ENCODING_SECTION: &str = "wit-component-encoding";
    const UTF8: u8 = 0;

    let encodings = Parser::new(0)
        .parse_all(section)
        .filter_map(|payload| match payload {
            Ok(Payload::CustomSection(custom)) if custom.name() == ENCODING_SECTION => {
                custom.data().get(1).copied()
            }
            _ => None,
        });
    match encodings.last() {
        Some(UTF8) => Ok(()),
        _ => refused("its strings are not UTF-8"),
    }
}

#[derive(Clone, Copy)]
enum ImportOrExport {
    Import,
    Export,
}

/// The interface with this name, in any version, on this side of the world.
fn find_interface<'a>(
    world: &'a WitWorld,
    name: &str,
    side: ImportOrExport,
) -> Option<&'a Interface> {
    let items = match side {
        ImportOrExport::Import => &world.resolve.worlds[world.id].imports,
        ImportOrExport::Export => &world.resolve.worlds[world.id].exports,
    };

    items.values().find_map(|item| {
        let WorldItem::Interface { id, .. } = item else {
            return None;
        };
        let interface = &world.resolve.interfaces[*id];
        let package = &world.resolve.packages[interface.package?].name;
        let full = format!(
            "{}:{}/{}",
            package.namespace,
            package.name,
            interface.name.as_deref()?
        );
        (full == name).then_some(interface)
    })
}

/// Compares the signature of the handler, and those of the host functions that it calls.
fn check_signatures(
    theirs: &WitWorld,
    handler: &Interface,
    ours: &WitWorld,
) -> Result<(), ModuleLoadError> {
    let Some(our_handler) = find_interface(ours, HANDLER, ImportOrExport::Export) else {
        return Err(ModuleLoadError::Compile(
            "wit/job.wit exports no handler".to_owned(),
        ));
    };
    let types = WitTypeTables {
        theirs: &theirs.resolve,
        ours: &ours.resolve,
    };

    for (name, our_function) in &our_handler.functions {
        let their_function = handler.functions.get(name);
        if !their_function.is_some_and(|function| same_function(types, function, our_function)) {
            return refused("its handler has another signature than hourhand:job asks for");
        }
    }

    for (_, our_side) in imported_interfaces(ours) {
        let offered = format!(
            "hourhand:job/{}",
            our_side.name.as_deref().unwrap_or_default()
        );
        let Some(their_side) = find_interface(theirs, &offered, ImportOrExport::Import) else {
            continue;
        };
        for (name, function) in &their_side.functions {
            match our_side.functions.get(name) {
                Some(ours) if same_function(types, function, ours) => {}
                Some(_) => {
                    return refused(&format!(
                        "it calls the host's {name} with another signature"
                    ));
                }
                None => {
                    return refused(&format!(
                        "it calls the host's {name}, which this runner does not offer"
                    ));
                }
            }
        }
    }
    Ok(())
}

/// The types of two worlds: the module's and ours. The depth of our types bounds the recursion of the comparison.
#[derive(Clone, Copy)]
struct WitTypeTables<'a> {
    theirs: &'a Resolve,
    ours: &'a Resolve,
}

fn same_function(types: WitTypeTables<'_>, theirs: &Function, ours: &Function) -> bool {
    let same_params = same_items(&theirs.params, &ours.params, |a, b| {
        a.name == b.name && same_type(types, &a.ty, &b.ty)
    });
    same_params && same_optional(types, theirs.result.as_ref(), ours.result.as_ref())
}

fn same_optional(types: WitTypeTables<'_>, theirs: Option<&Type>, ours: Option<&Type>) -> bool {
    match (theirs, ours) {
        (None, None) => true,
        (Some(a), Some(b)) => same_type(types, a, b),
        _ => false,
    }
}

fn same_type(types: WitTypeTables<'_>, theirs: &Type, ours: &Type) -> bool {
    let theirs = unaliased(types.theirs, theirs);
    let ours = unaliased(types.ours, ours);
    let (Type::Id(their_id), Type::Id(our_id)) = (theirs, ours) else {
        return theirs == ours;
    };

    let their_kind = &types.theirs.types[their_id].kind;
    let our_kind = &types.ours.types[our_id].kind;
    match (their_kind, our_kind) {
        (TypeDefKind::Record(a), TypeDefKind::Record(b)) => {
            same_items(&a.fields, &b.fields, |a, b| {
                a.name == b.name && same_type(types, &a.ty, &b.ty)
            })
        }
        (TypeDefKind::Variant(a), TypeDefKind::Variant(b)) => {
            same_items(&a.cases, &b.cases, |a, b| {
                a.name == b.name && same_optional(types, a.ty.as_ref(), b.ty.as_ref())
            })
        }
        (TypeDefKind::Enum(a), TypeDefKind::Enum(b)) => {
            same_items(&a.cases, &b.cases, |a, b| a.name == b.name)
        }
        (TypeDefKind::Tuple(a), TypeDefKind::Tuple(b)) => {
            same_items(&a.types, &b.types, |a, b| same_type(types, a, b))
        }
        (TypeDefKind::Option(a), TypeDefKind::Option(b))
        | (TypeDefKind::List(a), TypeDefKind::List(b)) => same_type(types, a, b),
        (TypeDefKind::Result(a), TypeDefKind::Result(b)) => {
            same_optional(types, a.ok.as_ref(), b.ok.as_ref())
                && same_optional(types, a.err.as_ref(), b.err.as_ref())
        }
        // wit/job.wit has no others.
        _ => false,
    }
}

fn same_items<T>(a: &[T], b: &[T], same: impl Fn(&T, &T) -> bool) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b))
}

/// Resolves `use` and `type a = b`.
fn unaliased(resolve: &Resolve, ty: &Type) -> Type {
    const ALIASES_MAX: usize = 100;
    let mut ty = *ty;
    for _ in 0..ALIASES_MAX {
        let Type::Id(id) = ty else { break };
        let TypeDefKind::Type(aliased) = &resolve.types[id].kind else {
            break;
        };
        ty = *aliased;
    }
    ty
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The section of a WIT world.
    fn section(wit: &str, world: &str, encoding: StringEncoding) -> Vec<u8> {
        let world = parse_world(wit, world).unwrap();
        wit_component::metadata::encode(&world.resolve, world.id, encoding, None).unwrap()
    }

    fn refusal(wit: &str) -> Option<String> {
        check(&[&section(wit, "job-handler", StringEncoding::UTF8)])
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn the_built_in_worlds_parse() {
        for world in [&JOB, &EXIT, &WASI] {
            assert_eq!(world.as_ref().err(), None);
        }
        let version = format!("package wasi:http@0.2.{WASI_PATCH};");
        assert!(WASI_WIT[6].1.starts_with(&version), "{version}");
        assert_eq!(refusal(JOB_WIT), None);
    }

    #[test]
    fn another_type_anywhere_is_refused() {
        for (from, to) in [
            ("attempt: u32", "attempt: u64"),
            ("attempt: u32", "tries: u32"),
            ("payload: list<u8>", "payload: string"),
            ("id: string,", ""),
            ("after-ms: option<u64>", "after-ms: u64"),
            ("permanent(string)", "permanent(u64)"),
            ("snooze(u64),", ""),
            (
                "meta: list<tuple<string, string>>",
                "meta: list<tuple<string, u64>>",
            ),
            ("result<list<u8>, failure>", "result<string, failure>"),
            ("result<list<u8>, failure>", "list<u8>"),
            ("handle: func(job: job)", "handle: func(work: job)"),
        ] {
            assert!(JOB_WIT.contains(from), "{from}");
            let message = refusal(&JOB_WIT.replace(from, to)).expect(from);
            assert!(message.contains("another signature"), "{from}: {message}");
        }
    }

    #[test]
    fn fewer_host_functions_are_fine_and_unknown_or_other_ones_are_named() {
        let from = "log: func(level: level, message: string);";
        assert!(JOB_WIT.contains(from));
        assert_eq!(refusal(&JOB_WIT.replace(from, "")), None);
        let other = refusal(&JOB_WIT.replace(from, "log: func(message: string);")).unwrap();
        assert!(
            other.contains("the host's log with another signature"),
            "{other}"
        );
        let newer = refusal(&JOB_WIT.replace(from, "now: func() -> u64;")).unwrap();
        assert!(
            newer.contains("the host's now, which this runner does not offer"),
            "{newer}"
        );
    }

    #[test]
    fn every_imported_interface_is_compared() {
        for (from, to, words) in [
            (
                "percent: u8",
                "percent: u32",
                "the host's progress with another signature",
            ),
            (
                "enqueue: func(job: new-job)",
                "enqueue: func(kind: string)",
                "the host's enqueue with another",
            ),
            ("at(u64),", "", "the host's enqueue with another"),
            ("by: s64", "by: u64", "the host's increment with another"),
            ("unavailable(string)", "away(string)", "another signature"),
            (
                "set: func(",
                "put: func(",
                "the host's put, which this runner does not offer",
            ),
        ] {
            assert!(JOB_WIT.contains(from), "{from}");
            let message = refusal(&JOB_WIT.replace(from, to)).expect(from);
            assert!(message.contains(words), "{from}: {message}");
        }
    }

    #[test]
    fn strings_in_utf16_are_refused() {
        let utf16 = section(JOB_WIT, "job-handler", StringEncoding::UTF16);
        assert!(check(&[&utf16]).unwrap_err().to_string().contains("UTF-8"));
    }

    #[test]
    fn one_section_must_decode_and_export_the_handler() {
        let other = section(
            "package a:b; world w { export f: func(); }",
            "w",
            StringEncoding::UTF8,
        );
        assert!(
            check(&[&other])
                .unwrap_err()
                .to_string()
                .contains("does not export")
        );
        let ours = section(JOB_WIT, "job-handler", StringEncoding::UTF8);
        assert_eq!(check(&[&other, &ours]), Ok(()));
        assert!(
            check(&[&ours[..20]])
                .unwrap_err()
                .to_string()
                .contains("does not decode")
        );
    }
}
