//! The attribute `#[ordu::process]`. The crate `ordu` exports and documents it.

mod expand;
mod parse;

use proc_macro::TokenStream;
use quote::quote;
use syn::{Error, Item, parse_macro_input};

#[allow(missing_docs, reason = "the export in `ordu` has the text, with links and tested examples")]
#[proc_macro_attribute]
pub fn process(options: TokenStream, item: TokenStream) -> TokenStream {
    let mut item = parse_macro_input!(item as Item);
    let process = if let Item::Impl(block) = &mut item {
        let process = parse::process(options.into(), block);
        parse::remove_own_attributes(block);
        process
    } else {
        Err(Error::new_spanned(&item, "put `#[ordu::process]` on the `impl` block of the type"))
    };
    // The item stays after an error, so that its uses cause no further errors.
    let added = process.map_or_else(Error::into_compile_error, |process| expand::all(&process));
    quote!(#item #added).into()
}
