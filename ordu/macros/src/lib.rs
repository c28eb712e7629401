//! The attributes `#[ordu::child]`, `#[ordu::entity]` and `#[ordu::ordered_key]`, and the derives
//! `Merge` and `Versioned`. The crate `ordu` exports and documents them.

mod argument_paths;
mod byte_lists;
mod early_exit;
mod expand;
mod function;
mod merge;
mod ordered_key;
mod parse;
mod replacements;
mod reply_methods;
mod versioned;
mod versions;

use proc_macro::TokenStream;
use quote::quote;
use syn::{DeriveInput, Error, Item, parse_macro_input};

use crate::parse::Flavor;

#[allow(missing_docs, reason = "the export in `ordu` has the text, with links and tested examples")]
#[proc_macro_attribute]
pub fn child(options: TokenStream, item: TokenStream) -> TokenStream {
    attribute(Flavor::Child, options, item)
}

#[allow(missing_docs, reason = "the export in `ordu` has the text, with links and tested examples")]
#[proc_macro_attribute]
pub fn entity(options: TokenStream, item: TokenStream) -> TokenStream {
    attribute(Flavor::Entity, options, item)
}

/// Takes the place of `entity` if `ordu` is built without entities, and explains what is missing.
#[proc_macro_attribute]
pub fn entity_without_feature(_options: TokenStream, _item: TokenStream) -> TokenStream {
    let advice = "`#[ordu::entity]` needs the feature `entities`; add `features = [\"entities\"]` \
                  to the dependency `ordu` in Cargo.toml";
    quote!(::core::compile_error!(#advice);).into()
}

#[allow(missing_docs, reason = "the export in `ordu` has the text, with links and tested examples")]
#[proc_macro_derive(Merge, attributes(merge))]
pub fn merge(item: TokenStream) -> TokenStream {
    let input = parse_macro_input!(item as DeriveInput);
    merge::derive(&input).unwrap_or_else(Error::into_compile_error).into()
}

#[allow(missing_docs, reason = "the export in `ordu` has the text, with links and tested examples")]
#[proc_macro_derive(Versioned, attributes(ordu, serde))]
pub fn versioned(item: TokenStream) -> TokenStream {
    let input = parse_macro_input!(item as DeriveInput);
    versioned::derive(&input).unwrap_or_else(Error::into_compile_error).into()
}

#[allow(missing_docs, reason = "the export in `ordu` has the text, with links and tested examples")]
#[proc_macro_attribute]
pub fn ordered_key(options: TokenStream, item: TokenStream) -> TokenStream {
    let input = parse_macro_input!(item as DeriveInput);
    let added =
        ordered_key::expand(&options.into(), &input).unwrap_or_else(Error::into_compile_error);
    quote!(#input #added).into()
}

fn attribute(flavor: Flavor, options: TokenStream, item: TokenStream) -> TokenStream {
    let mut item = parse_macro_input!(item as Item);
    if let (Flavor::Child, Item::Fn(function)) = (flavor, &mut item) {
        let added = function::expand(options.into(), function);
        return quote!(#item #added).into();
    }
    let mut checks = None;
    let actor = if let Item::Impl(block) = &mut item {
        let actor = parse::actor(flavor, options.into(), block);
        if let Ok(actor) = &actor {
            byte_lists::warn(actor, block);
            parse::allow_let_else(actor, block);
            checks = (flavor == Flavor::Child).then(|| replacements::checks(block));
        }
        parse::remove_own_attributes(block);
        actor
    } else {
        let or_function = if flavor == Flavor::Child { ", or on an `async fn`" } else { "" };
        let advice =
            format!("put `#[ordu::{flavor}]` on the `impl` block of the type{or_function}");
        Err(Error::new_spanned(&item, advice))
    };
    // The item stays after an error, so that its uses cause no further errors.
    let added = actor.map_or_else(Error::into_compile_error, |actor| {
        let mut added = expand::all(&actor);
        added.extend(actor.mistakes.iter().map(Error::to_compile_error));
        added
    });
    quote!(#item #added #checks).into()
}
