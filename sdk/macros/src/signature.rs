//! Parses the signature of a handler function, and rejects signatures that cannot work.
//!
//! syn's own parser of functions needs a feature that doubles its compile time, so this file parses
//! the signature itself and skips the body.

use proc_macro2::{Ident, Span, TokenStream, TokenTree};
use syn::parse::{Parse, ParseStream};
use syn::spanned::Spanned;
use syn::{Attribute, Error, Generics, Result, ReturnType, Token, Type, Visibility};

/// The parts of a handler function that the generated code needs.
pub(crate) struct HandlerSignature {
    /// The function's `#[cfg]` attributes, which the generated items repeat.
    pub(crate) cfgs: Vec<Attribute>,
    pub(crate) vis: Visibility,
    pub(crate) async_keyword: Option<Token![async]>,
    pub(crate) name: Ident,
    /// Whether the first parameter is the context.
    pub(crate) takes_context: bool,
    /// The type of the payload, if it takes one.
    pub(crate) payload: Option<Type>,
    /// The span of the return type, for compile errors.
    pub(crate) return_span: Span,
}

impl Parse for HandlerSignature {
    fn parse(input: ParseStream<'_>) -> Result<Self> {
        let mut cfgs = input.call(Attribute::parse_outer)?;
        cfgs.retain(|attribute| attribute.path().is_ident("cfg"));
        let vis = input.parse()?;
        let async_keyword = parse_fn_keywords(input)?;
        let name: Ident = input.parse()?;

        let generics: Generics = input.parse()?;
        if !generics.params.is_empty() {
            return Err(Error::new(
                generics.span(),
                "a handler cannot be generic: each kind is one function with one payload type",
            ));
        }

        let inner;
        let parentheses = syn::parenthesized!(inner in input);
        let types = parse_parameter_types(&inner)?;
        let (takes_context, payload) = classify_parameters(types)?;
        let return_span = match input.parse()? {
            ReturnType::Default => parentheses.span.close(),
            ReturnType::Type(_, ty) => ty.span(),
        };

        // Skips the where clause and the body.
        input.parse::<TokenStream>()?;
        Ok(Self {
            cfgs,
            vis,
            async_keyword,
            name,
            takes_context,
            payload,
            return_span,
        })
    }
}

/// Consumes `fn`, `const fn` or `async fn`, and returns the `async`. Rejects `unsafe` and `extern`.
fn parse_fn_keywords(input: ParseStream<'_>) -> Result<Option<Token![async]>> {
    input.parse::<Option<Token![const]>>()?;
    let async_keyword = input.parse()?;

    if let Some(keyword) = input.parse::<Option<Token![unsafe]>>()? {
        return Err(Error::new(
            keyword.span,
            "a handler cannot be unsafe: nobody is there to keep its promises",
        ));
    }
    if let Some(keyword) = input.parse::<Option<Token![extern]>>()? {
        return Err(Error::new(
            keyword.span,
            "a handler cannot be extern: it is an ordinary function",
        ));
    }

    if input.parse::<Option<Token![fn]>>()?.is_none() {
        return Err(Error::new(input.span(), "#[handler] goes on a function"));
    }
    Ok(async_keyword)
}

fn parse_parameter_types(input: ParseStream<'_>) -> Result<Vec<Type>> {
    let mut types = Vec::new();
    while !input.is_empty() {
        input.call(Attribute::parse_outer)?;
        skip_pattern(input)?;
        types.push(input.parse()?);
        if !input.is_empty() {
            input.parse::<Token![,]>()?;
        }
    }
    Ok(types)
}

/// Skips a pattern and the colon after it.
fn skip_pattern(input: ParseStream<'_>) -> Result<()> {
    loop {
        if input.peek(Token![::]) {
            input.parse::<Token![::]>()?;
        } else if input.peek(Token![:]) {
            input.parse::<Token![:]>()?;
            return Ok(());
        } else if input.is_empty() || input.peek(Token![,]) || input.peek(Token![self]) {
            return Err(
                input.error("a handler is a free function: it takes `ctx: &Context` and a payload")
            );
        } else {
            input.parse::<TokenTree>()?;
        }
    }
}

/// Returns whether the first parameter is the context, and the type of the payload, if any.
fn classify_parameters(types: Vec<Type>) -> Result<(bool, Option<Type>)> {
    let mut types = types.into_iter();
    let (takes_context, payload) = match types.next() {
        Some(first) if is_context(&first) => (true, types.next()),
        first => (false, first),
    };

    if let Some(extra) = types.next() {
        let message = if is_context(&extra) && !takes_context {
            "the context comes first: `ctx: &Context, payload: ...`"
        } else {
            "a handler takes a `&Context` and one payload at most"
        };
        return Err(Error::new(extra.span(), message));
    }

    if let Some(ty) = &payload {
        check_payload(ty)?;
    }
    Ok((takes_context, payload))
}

fn check_payload(ty: &Type) -> Result<()> {
    if is_named_context(ty) {
        return Err(Error::new(ty.span(), "the context is taken as `&Context`"));
    }

    let Type::Reference(reference) = ty else {
        return Ok(());
    };
    if is_named_context(&reference.elem) {
        return Err(Error::new(
            ty.span(),
            "the context is taken as `&Context`, once",
        ));
    }

    let is_slice = matches!(*reference.elem, Type::Slice(_));
    if reference.mutability.is_some() || !is_slice {
        return Err(Error::new(
            ty.span(),
            "a handler takes its payload by value; only bytes can be lent, as `&[u8]`",
        ));
    }
    Ok(())
}

/// Whether a parameter of this type is the context: `&Context`, by whatever path.
fn is_context(ty: &Type) -> bool {
    let Type::Reference(reference) = ty else {
        return false;
    };
    reference.mutability.is_none() && is_named_context(&reference.elem)
}

fn is_named_context(ty: &Type) -> bool {
    let Type::Path(type_path) = ty else {
        return false;
    };

    let last_segment = type_path.path.segments.last();
    last_segment.is_some_and(|segment| segment.ident == "Context")
}
