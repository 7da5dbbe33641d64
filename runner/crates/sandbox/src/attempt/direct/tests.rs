//! Values of the shapes that an interface with queries and rows has, against the layouts of `wit-parser`.

use wasmtime::Val;
use wit_parser::{Resolve, SizeAlign, Type, TypeDefKind};

use super::types::{FromGuest, ToGuest};
use super::values::{GuestCopyLimitError, GuestValueReader, GuestValueWriter};
use crate::module::world;

/// Panics unless the type of `wit/job.wit` with this name has these fields or cases, in this order.
pub(crate) fn assert_order(name: &str, parts: &[&str]) {
    let normalise = |name: &str| name.replace(['-', '_'], "").to_lowercase();
    let [job, _] = world::all_importable();
    let types = job
        .types
        .iter()
        .filter(|(_, ty)| ty.name.as_deref().map(normalise) == Some(normalise(name)));
    let mut orders = types.filter_map(|(_, ty)| -> Option<Vec<String>> {
        match &ty.kind {
            TypeDefKind::Record(record) => {
                Some(record.fields.iter().map(|it| normalise(&it.name)).collect())
            }
            TypeDefKind::Variant(variant) => {
                Some(variant.cases.iter().map(|it| normalise(&it.name)).collect())
            }
            TypeDefKind::Enum(cases) => {
                Some(cases.cases.iter().map(|it| normalise(&it.name)).collect())
            }
            _ => None,
        }
    });

    let parts: Vec<String> = parts.iter().copied().map(normalise).collect();
    assert!(
        orders.any(|order| order == parts),
        "wit/job.wit has no {name} with {parts:?}, in this order"
    );
}

type NestedVariantSample = Result<Option<f64>, Vec<Option<String>>>;
type NestedListSample = (
    bool,
    Vec<(u8, Vec<NestedVariantSample>, i64)>,
    Option<Vec<u8>>,
);

/// A memory with the value at address 0, and its lists behind it.
fn memory_with(value: &impl ToGuest) -> Vec<u8> {
    let (value, lists) = GuestValueWriter::lay_out(value);
    let mut memory = value.bytes.into_owned();
    let mut addresses = vec![0];

    for list in lists {
        let address = memory.len().next_multiple_of(list.align);
        memory.resize(address, 0);
        memory.extend_from_slice(&list.bytes);
        let pointer = addresses[list.parent_block] + list.pointer_offset;
        memory[pointer..pointer + 4].copy_from_slice(&(address as u32).to_le_bytes());
        addresses.push(address);
    }
    memory
}

#[test]
fn layouts_are_those_of_the_canonical_abi() {
    fn check<T: ToGuest>(wit: &str) {
        let mut resolve = Resolve::default();
        resolve
            .push_str(
                "t.wit",
                &format!("package a:b; interface i {{ type t = {wit}; }}"),
            )
            .unwrap();
        let (id, _) = resolve
            .types
            .iter()
            .find(|(_, ty)| ty.name.is_some())
            .unwrap();

        let mut sizes = SizeAlign::default();
        sizes.fill(&resolve);
        let expected = (
            sizes.size(&Type::Id(id)).size_wasm32(),
            sizes.align(&Type::Id(id)).align_wasm32(),
        );
        assert_eq!((T::LAYOUT.size, T::LAYOUT.align), expected, "{wit}");
    }
    check::<NestedVariantSample>("result<option<f64>, list<option<string>>>");
    check::<(u8, u64, bool)>("tuple<u8, u64, bool>");
    check::<Result<(u8, u8, u8), ()>>("result<tuple<u8, u8, u8>>");
    check::<Result<(u32, u32, u32), i64>>("result<tuple<u32, u32, u32>, s64>");
}

#[test]
fn nested_lists_and_variants_are_read_as_they_were_written() {
    let cells = vec![
        Ok(Some(-0.5)),
        Err(vec![None, Some("\u{fc}".to_owned())]),
        Ok(None),
        Err(Vec::new()),
    ];
    let table: NestedListSample = (
        true,
        vec![(7, cells, -1), (8, Vec::new(), i64::MAX)],
        Some(vec![0, 255]),
    );
    let memory = memory_with(&table);

    assert_eq!(
        GuestValueReader::new(&memory, 1_000)
            .read_at::<NestedListSample>(0)
            .unwrap(),
        table
    );
    assert!(
        GuestValueReader::new(&memory, 100)
            .read_at::<NestedListSample>(0)
            .unwrap_err()
            .is::<GuestCopyLimitError>()
    );
    assert!(
        GuestValueReader::new(&memory[..memory.len() - 1], 1_000)
            .read_at::<NestedListSample>(0)
            .is_err()
    );
}

#[test]
fn the_cases_of_a_variant_share_core_arguments() {
    fn read<T: FromGuest>(arguments: &[Val]) -> T {
        GuestValueReader::new(b"text", 100)
            .read_from_arguments(arguments)
            .unwrap()
    }
    type Arguments = (Result<f64, String>, u32);
    let real = [
        Val::I32(0),
        Val::I64(1.5_f64.to_bits().cast_signed()),
        Val::I32(0),
        Val::I32(9),
    ];
    assert_eq!(read::<Arguments>(&real), (Ok(1.5), 9));

    let text = [Val::I32(1), Val::I64(1), Val::I32(3), Val::I32(9)];
    assert_eq!(read::<Arguments>(&text), (Err("ext".to_owned()), 9));
}
