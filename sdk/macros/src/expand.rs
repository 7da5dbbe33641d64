//! Generates the code that `#[handler]` adds to a function.

use proc_macro2::{Ident, Literal, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Error, Result, Type};

use crate::settings::{HandlerSettings, check_alias, check_name};
use crate::signature::HandlerSignature;

/// Returns the function, followed by its `Handler` implementation or by compile errors.
/// The function stays in both cases, so that one mistake causes no follow-up errors.
pub(crate) fn handler(settings: TokenStream, item: TokenStream) -> TokenStream {
    let generated = parse_input(settings, item.clone())
        .and_then(|(settings, signature)| generate_handler(&settings, &signature))
        .unwrap_or_else(Error::into_compile_error);
    quote! { #item #generated }
}

/// Parses the attribute and the function, and combines the errors of both.
fn parse_input(
    settings: TokenStream,
    item: TokenStream,
) -> Result<(HandlerSettings, HandlerSignature)> {
    match (syn::parse2(settings), syn::parse2(item)) {
        (Ok(settings), Ok(signature)) => Ok((settings, signature)),
        (Err(error), Ok(_)) | (Ok(_), Err(error)) => Err(error),
        (Err(mut all), Err(error)) => {
            all.combine(error);
            Err(all)
        }
    }
}

/// Generates the handler's type, its registration, and its declaration for the runner.
fn generate_handler(
    settings: &HandlerSettings,
    signature: &HandlerSignature,
) -> Result<TokenStream> {
    let steps = settings.steps == Some(true);
    if steps && let Some(keyword) = signature.async_keyword {
        return Err(Error::new(
            keyword.span,
            "a handler with steps cannot be async, because steps run one at a time: remove `async`, and await inside a \
             step, as in ctx.step(\"name\", || hourhand_sdk::task::block_on(async { ... }))",
        ));
    }

    let HandlerNames { kind, alias, label } = match settings.typed {
        Some(true) => names_from_job_type(settings, signature)?,
        _ => names_from_settings(settings, signature)?,
    };
    let declaration = settings.declaration();

    let HandlerSignature {
        cfgs, vis, name, ..
    } = signature;
    let ctx = hygienic_variable("ctx", Span::call_site());
    let payload = hygienic_variable("payload", Span::call_site());
    let typed_prologue = match (settings.typed, &signature.payload) {
        (Some(true), Some(job_type)) => generate_typed_prologue(settings, job_type, &payload),
        _ => TokenStream::new(),
    };
    let run_body = generate_run_body(signature, &ctx, &payload);
    let symbol = quote! { ::core::concat!("the handler of the kind ", #label) };

    Ok(quote! {
        #(#cfgs)*
        #[doc = "The handler, as the runner and the test host call it."]
        #[allow(non_camel_case_types, dead_code)]
        #vis struct #name {}

        #(#cfgs)*
        const _: () = {
            impl ::hourhand_sdk::Handler for #name {
                const KIND: &'static str = #kind;
                const ALIAS: ::core::option::Option<&'static str> = #alias;
                const STEPS: bool = #steps;

                fn run(
                    #ctx: &::hourhand_sdk::Context,
                    mut #payload: ::std::vec::Vec<u8>,
                ) -> ::std::result::Result<::std::vec::Vec<u8>, ::hourhand_sdk::Failure> {
                    #typed_prologue
                    #run_body
                }
            }

            // In native code only tests call the function. This use avoids a dead-code warning.
            const _: fn(
                &::hourhand_sdk::Context,
                ::std::vec::Vec<u8>,
            ) -> ::std::result::Result<::std::vec::Vec<u8>, ::hourhand_sdk::Failure> =
                <#name as ::hourhand_sdk::Handler>::run;

            // The exported symbol makes a second handler of the kind fail to compile or link.
            // It also keeps the handlers of a library crate wherever that crate is linked.
            #[cfg(target_family = "wasm")]
            #[unsafe(export_name = #symbol)]
            extern "C" fn __hourhand_register() {
                static __HOURHAND_ENTRY: ::hourhand_sdk::__private::HandlerListNode =
                    ::hourhand_sdk::__private::HandlerListNode::new::<#name>();
                __HOURHAND_ENTRY.register();
            }

            #[cfg(target_family = "wasm")]
            #[used]
            #[unsafe(link_section = ".init_array")]
            static __HOURHAND_REGISTER: extern "C" fn() = __hourhand_register;

            #[cfg(target_family = "wasm")]
            #[used]
            #[unsafe(link_section = "hourhand.handlers")]
            static __HOURHAND_DECLARATION: [u8; ::hourhand_sdk::__private::declaration_len::<#name>(#declaration)] =
                ::hourhand_sdk::__private::declaration::<#name, _>(#declaration);
        };
    })
}

/// Constant expressions for a handler's names.
struct HandlerNames {
    kind: TokenStream,
    alias: TokenStream,
    /// The arguments of `concat!` that name the kind in the exported symbol.
    label: TokenStream,
}

/// The names of an untyped handler: those in the settings, or else the function's name.
fn names_from_settings(
    settings: &HandlerSettings,
    signature: &HandlerSignature,
) -> Result<HandlerNames> {
    let kind = match &settings.kind {
        Some(kind) => kind.clone(),
        None => signature.name.unraw().to_string(),
    };
    check_name(&kind).map_err(|message| {
        Error::new(
            signature.name.span(),
            format!("{message}; say it with kind = \"...\""),
        )
    })?;

    let alias = match &settings.alias {
        Some(alias) => {
            check_alias(&kind, alias, Span::call_site())?;
            quote! { ::core::option::Option::Some(#alias) }
        }
        None => quote! { ::core::option::Option::None },
    };
    Ok(HandlerNames {
        kind: quote! { #kind },
        alias,
        label: quote! { #kind },
    })
}

/// The names of a typed handler. A macro can't read them, so only the runner notices a second handler of the kind.
fn names_from_job_type(
    settings: &HandlerSettings,
    signature: &HandlerSignature,
) -> Result<HandlerNames> {
    let Some(job_type) = &signature.payload else {
        return Err(Error::new(
            signature.name.span(),
            "a typed handler needs a payload: add a parameter whose type derives `Job`",
        ));
    };
    if settings.alias.is_some() {
        return Err(Error::new(
            Span::call_site(),
            "a typed handler has the alias of its job: move it to #[job(...)]",
        ));
    }

    let function = signature.name.to_string();
    Ok(HandlerNames {
        kind: quote_spanned! {job_type.span()=> <#job_type as ::hourhand_sdk::__private::Job>::HANDLER_KIND },
        alias: quote_spanned! {job_type.span()=> ::hourhand_sdk::__private::alias_of::<#job_type>() },
        label: quote! { "of ", ::core::module_path!(), "::", #function },
    })
}

/// Generates the code that reads an empty payload as a receiver does. If the settings name a kind, a constant fails to
/// compile unless the payload is a job of that kind.
fn generate_typed_prologue(
    settings: &HandlerSettings,
    job_type: &Type,
    payload: &Ident,
) -> TokenStream {
    let kind_check = settings.kind.as_ref().map(|kind| {
        let kind_bytes = Literal::byte_string(kind.as_bytes());
        let message = format!("expected a job of the kind `{kind}`, but this type has another: remove `kind` from #[handler]");
        quote_spanned! {job_type.span()=>
            const _: () = ::core::assert!(
                ::core::matches!(<#job_type as ::hourhand_sdk::__private::Job>::HANDLER_KIND.as_bytes(), #kind_bytes),
                #message
            );
        }
    });

    quote_spanned! {job_type.span()=>
        #kind_check
        if #payload.is_empty() {
            #payload = ::hourhand_sdk::__private::empty_as_json::<#job_type>().to_vec();
        }
    }
}

/// Generates the body of `Handler::run`, which decodes the payload, calls the function, and
/// converts its return value.
///
/// Each conversion has the span of its type, so that compile errors point there. The code uses only
/// full paths and hygienic variables, so a handler may be called `payload` and take a `Value`.
fn generate_run_body(signature: &HandlerSignature, ctx: &Ident, payload: &Ident) -> TokenStream {
    let name = &signature.name;
    let span = signature.return_span.resolved_at(Span::call_site());
    let returned = hygienic_variable("returned", span);
    let value = hygienic_variable("value", span);
    let error = hygienic_variable("error", span);

    let ctx_argument = signature.takes_context.then(|| quote! { #ctx, });
    let (decode_payload, payload_argument) = match &signature.payload {
        None => (TokenStream::new(), None),
        Some(ty) => {
            let span = ty.span().resolved_at(Span::call_site());
            let slot = hygienic_variable("slot", span);
            let decode_payload = quote_spanned! {span=>
                let #slot = ::hourhand_sdk::__private::PayloadDecoderSelector::<#ty>::new();
                let #payload = #slot.how().take(&mut #payload)?;
            };
            (decode_payload, Some(payload))
        }
    };

    let mut call = quote! { #name(#ctx_argument #payload_argument) };
    if signature.async_keyword.is_some() {
        call = quote! { ::hourhand_sdk::task::block_on(#call) };
    }

    let convert_return_value = quote_spanned! {span=>
        match ::hourhand_sdk::__private::ReturnTypeClassifier(&#returned).how().split(#returned) {
            ::std::result::Result::Ok(#value) => {
                ::hourhand_sdk::__private::ResultEncoderSelector(&#value).how().encode(#value)
            }
            // The error of a function that returns no `Result` has no values.
            #[allow(unreachable_code)]
            ::std::result::Result::Err(#error) => ::std::result::Result::Err(
                (&::hourhand_sdk::__private::ErrorConverterSelector(&#error)).how().failure(#error)
            ),
        }
    };

    quote! {
        #[allow(unused_imports)]
        use ::hourhand_sdk::__private::{
            SelectDisplayErrorConverter as _,
            SelectInfallibleReturn as _,
            SelectTypedPayloadDecoder as _,
            SelectTypedResultEncoder as _,
            SelectStdErrorConverter as _,
        };
        // The function may use neither, which must cause no warning.
        _ = (#ctx, &mut #payload);
        #decode_payload
        let #returned = #call;
        #convert_return_value
    }
}

/// A variable that only generated code can name. Compile errors point to `span`.
fn hygienic_variable(name: &str, span: Span) -> Ident {
    Ident::new(name, span.resolved_at(Span::mixed_site()))
}
