//! Generates the code of `#[derive(Job)]`.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{DeriveInput, Error, LitStr, Result};

use crate::settings::{check_alias, parse_name};

/// The values of `#[job(...)]`.
struct JobNames {
    kind: LitStr,
    alias: Option<LitStr>,
}

pub(crate) fn derive(item: TokenStream) -> Result<TokenStream> {
    let input: DeriveInput = syn::parse2(item)?;
    let JobNames { kind, alias } = parse_names(&input)?;
    if let Some(alias) = &alias {
        check_alias(&kind.value(), &alias.value(), alias.span())?;
    }

    if let Some(parameter) = input.generics.type_params().next() {
        return Err(Error::new(
            parameter.ident.span(),
            "a job cannot be generic, because a kind has one payload type: define a type for each kind",
        ));
    }

    let name = &input.ident;
    let (impl_generics, type_generics, where_clause) = input.generics.split_for_impl();
    let stored_kind = alias.as_ref().unwrap_or(&kind);
    Ok(quote! {
        impl #impl_generics ::hourhand_jobs::Job for #name #type_generics #where_clause {
            const KIND: &'static str = #stored_kind;
            const HANDLER_KIND: &'static str = #kind;
        }
    })
}

fn parse_names(input: &DeriveInput) -> Result<JobNames> {
    let mut kind = None;
    let mut alias = None;

    for attribute in &input.attrs {
        if !attribute.path().is_ident("job") {
            continue;
        }
        attribute.parse_nested_meta(|setting| {
            let (key, slot) = if setting.path.is_ident("kind") {
                ("kind", &mut kind)
            } else if setting.path.is_ident("alias") {
                ("alias", &mut alias)
            } else {
                return Err(setting.error(
                    "expected only `kind` and `alias`: other settings belong to the handler, or to `.job()`",
                ));
            };
            if slot.is_some() {
                return Err(setting.error(format!("`{key}` is set twice")));
            }

            *slot = Some(parse_name(setting.value()?)?);
            Ok(())
        })?;
    }

    match kind {
        Some(kind) => Ok(JobNames { kind, alias }),
        None => Err(Error::new(
            input.ident.span(),
            "a job needs its kind: add #[job(kind = \"...\")]",
        )),
    }
}
