//! Reads an `impl` block, and refuses what cannot be a process.

use proc_macro2::{Span, TokenStream};
use quote::ToTokens;
use syn::ext::IdentExt;
use syn::parse::Parser;
use syn::visit_mut::{self, VisitMut};
use syn::{
    Attribute, Error, Expr, FnArg, GenericArgument, Ident, ImplItem, ImplItemFn, ItemImpl, LitInt,
    LitStr, Pat, PatType, PathArguments, PathSegment, Result, ReturnType, Type, Visibility,
    parse_quote,
};

pub(crate) struct Process {
    pub(crate) ty: Type,
    pub(crate) name: Ident,
    pub(crate) options: Options,
    pub(crate) functions: Vec<Function>,
}

#[derive(Default)]
pub(crate) struct Options {
    pub(crate) kind: Option<Expr>,
    pub(crate) env: Option<Type>,
    /// `None` stands for the first version.
    pub(crate) version: Option<LitInt>,
    pub(crate) is_stateless: bool,
}

pub(crate) struct Function {
    pub(crate) role: Role,
    pub(crate) name: Ident,
    pub(crate) visibility: Visibility,
    pub(crate) docs: Vec<Attribute>,
    pub(crate) cfgs: Vec<Attribute>,
    pub(crate) is_async: bool,
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) takes_context: bool,
    /// Whether neither `self` nor the context is mutable.
    pub(crate) only_reads: bool,
    pub(crate) output: Type,
}

#[derive(PartialEq)]
pub(crate) enum Role {
    /// Contains the name in messages.
    Method(String),
    New,
    Start,
    Stop,
    Merge,
    Inspect,
    Receive,
}

pub(crate) struct Parameter {
    pub(crate) name: Ident,
    pub(crate) ty: Type,
    pub(crate) serde: Vec<Attribute>,
}

fn refuse<T>(place: impl ToTokens, advice: &str) -> Result<T> {
    Err(Error::new_spanned(place, advice))
}

pub(crate) fn process(arguments: TokenStream, block: &ItemImpl) -> Result<Process> {
    let (options, ty) = (options(arguments)?, (*block.self_ty).clone());
    if let Some((_, name, _)) = &block.trait_ {
        return refuse(name, "put `#[ordu::process]` on an `impl` block without a trait");
    }
    if !block.generics.params.is_empty() {
        let advice = "a kind is one type: remove the parameters, or implement `Process` by hand";
        return refuse(&block.generics, advice);
    }
    let Some(name) = last_segment(&ty).map(|segment| segment.ident.clone()) else {
        return refuse(ty, "a process must be a struct or an enum");
    };
    let mut functions = Vec::<Function>::new();
    for item in &block.items {
        let ImplItem::Fn(item) = item else { continue };
        let Some(role) = role(item)? else { continue };
        let next = function(role, item.clone(), &ty)?;
        if let Some(first) = functions.iter().find(|of| of.role == next.role && of.cfgs.is_empty())
        {
            let advice = format!("`{}` has the same hook or name; change one of them", first.name);
            return refuse(next.name, &advice);
        }
        if matches!(next.role, Role::Method(_)) && next.name.unraw() == "as_handle" {
            return refuse(next.name, "the handle has its own `as_handle`; rename this method");
        }
        if next.role == Role::Merge && options.is_stateless {
            let advice = "there is no state to merge; remove `stateless` or this hook";
            return refuse(next.name, advice);
        }
        functions.push(next);
    }
    Ok(Process { ty, name, options, functions })
}

fn options(arguments: TokenStream) -> Result<Options> {
    let mut options = Options::default();
    let parser = syn::meta::parser(|meta| {
        match meta.path.require_ident()?.to_string().as_str() {
            "kind" => options.kind = Some(meta.value()?.parse()?),
            "env" => options.env = Some(meta.value()?.parse()?),
            "stateless" => options.is_stateless = true,
            "version" => {
                let version: LitInt = meta.value()?.parse()?;
                match version.base10_parse::<u32>()? {
                    0 => return refuse(version, "the first version is 1"),
                    1 => (),
                    _ => options.version = Some(version),
                }
            }
            _ => return Err(meta.error("use `kind`, `env`, `version` or `stateless`")),
        }
        Ok(())
    });
    parser.parse2(arguments)?;
    if options.kind.is_none() {
        let advice = "name the kind of the process, as in `#[ordu::process(kind = \"cart\")]`";
        return Err(Error::new(Span::call_site(), advice));
    }
    Ok(options)
}

/// Returns `None` for a function that the node never calls.
fn role(item: &ImplItemFn) -> Result<Option<Role>> {
    let mut role = None;
    for attribute in attributes(&item.attrs, "ordu") {
        attribute.parse_nested_meta(|meta| {
            let next = match meta.path.require_ident()?.to_string().as_str() {
                "start" => Role::Start,
                "stop" => Role::Stop,
                "merge" => Role::Merge,
                "inspect" => Role::Inspect,
                "receive" => Role::Receive,
                "name" => Role::Method(meta.value()?.parse::<LitStr>()?.value()),
                _ => {
                    let advice = "use `start`, `stop`, `merge`, `inspect`, `receive` or `name`";
                    return Err(meta.error(advice));
                }
            };
            if next == Role::Method(String::new()) {
                return Err(meta.error("give the method a name that is not empty"));
            }
            role.replace(next).map_or(Ok(()), |_| Err(meta.error("use one function for each hook")))
        })?;
    }
    let name = &item.sig.ident;
    match item.sig.receiver() {
        Some(receiver) if receiver.reference.is_none() => {
            refuse(receiver, "take `&self` or `&mut self`: the process lives on after the method")
        }
        Some(_) => Ok(role.or_else(|| Some(Role::Method(name.unraw().to_string())))),
        None if role.is_some() => {
            refuse(name, "take `&self` or `&mut self` as the first parameter")
        }
        None => Ok((name == "new").then_some(Role::New)),
    }
}

fn function(role: Role, item: ImplItemFn, own: &Type) -> Result<Function> {
    let ImplItemFn { attrs, vis: visibility, mut sig, .. } = item;
    if !sig.generics.params.is_empty() {
        let advice = "a message has fixed types; name them, or move this to another `impl` block";
        return refuse(sig.generics, advice);
    }
    ReplaceSelf(own).visit_signature_mut(&mut sig);
    let only_reads = sig.inputs.iter().all(|input| match input {
        FnArg::Receiver(receiver) => receiver.mutability.is_none(),
        FnArg::Typed(input) => {
            !matches!(&*input.ty, Type::Reference(of) if of.mutability.is_some())
        }
    });
    let typed = |input| if let FnArg::Typed(input) = input { Some(input) } else { None };
    let mut inputs: Vec<PatType> = sig.inputs.into_iter().filter_map(typed).collect();
    let takes_context = inputs.pop_if(|input| is_context(&input.ty)).is_some();
    let parameters = inputs.into_iter().map(|input| parameter(input, &role));
    let parameters = parameters.collect::<Result<Vec<_>>>()?;
    let output = match sig.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => owned(*output)?,
    };
    let (name, is_async, count) = (sig.ident, sig.asyncness.is_some(), parameters.len());
    let is_plain = !is_async && !takes_context;
    let (fits, shape) = match role {
        Role::Method(_) => (true, ""),
        Role::New => (count <= 1, "(args: Args) -> Self"),
        Role::Start => (count == 0, "(&mut self, cx: &mut Context<Self>)"),
        Role::Stop => (count <= 1, "(&mut self, reason: StopReason, cx: &mut Context<Self>)"),
        Role::Merge => (count == 1 && is_plain, "(&mut self, other: Self)"),
        Role::Inspect => (count == 0 && is_plain, "(&self) -> Option<String>"),
        Role::Receive => (count == 1, "(&mut self, message: Message, cx: &mut Context<Self>)"),
    };
    if !fits {
        return refuse(&name, &format!("write this function as `fn {name}{shape}`"));
    }
    let (docs, cfgs) = (attributes(&attrs, "doc"), attributes(&attrs, "cfg"));
    Ok(Function {
        role,
        name,
        visibility,
        docs,
        cfgs,
        is_async,
        parameters,
        takes_context,
        only_reads,
        output,
    })
}

fn parameter(input: PatType, role: &Role) -> Result<Parameter> {
    if is_context(&input.ty) {
        return refuse(input, "make the context the last parameter");
    }
    let name = match (*input.pat, role) {
        (Pat::Ident(pattern), Role::Method(_)) => pattern.ident,
        (pattern, Role::Method(_)) => {
            return refuse(pattern, "give this parameter a name, which messages will contain");
        }
        (_, _) => parse_quote!(value),
    };
    Ok(Parameter { name, ty: owned(*input.ty)?, serde: attributes(&input.attrs, "serde") })
}

fn owned(ty: Type) -> Result<Type> {
    if matches!(ty, Type::Reference(_) | Type::ImplTrait(_)) {
        let advice = "this value travels between nodes: use an owned type such as `String`, or \
                      move a helper to another `impl` block";
        return refuse(ty, advice);
    }
    Ok(ty)
}

fn is_context(ty: &Type) -> bool {
    let Type::Reference(reference) = ty else { return false };
    last_segment(&reference.elem).is_some_and(|segment| segment.ident == "Context")
}

fn last_segment(ty: &Type) -> Option<&PathSegment> {
    if let Type::Group(group) = ty {
        return last_segment(&group.elem);
    }
    if let Type::Path(path) = ty { path.path.segments.last() } else { None }
}

/// Returns `T` if `ty` is `Later<T>`.
pub(crate) fn later(ty: &Type) -> Option<&GenericArgument> {
    let segment = last_segment(ty).filter(|segment| segment.ident == "Later")?;
    let PathArguments::AngleBracketed(arguments) = &segment.arguments else { return None };
    arguments.args.first()
}

fn attributes(all: &[Attribute], name: &str) -> Vec<Attribute> {
    all.iter().filter(|attribute| attribute.path().is_ident(name)).cloned().collect()
}

/// Removes the attributes that the compiler does not know in their places.
pub(crate) fn remove_own_attributes(block: &mut ItemImpl) {
    for item in &mut block.items {
        let ImplItem::Fn(item) = item else { continue };
        item.attrs.retain(|attribute| !attribute.path().is_ident("ordu"));
        for input in &mut item.sig.inputs {
            if let FnArg::Typed(input) = input {
                input.attrs.retain(|attribute| !attribute.path().is_ident("serde"));
            }
        }
    }
}

/// Makes a signature valid outside its `impl` block.
struct ReplaceSelf<'a>(&'a Type);

impl VisitMut for ReplaceSelf<'_> {
    fn visit_type_mut(&mut self, ty: &mut Type) {
        if matches!(ty, Type::Path(path) if path.path.is_ident("Self")) {
            ty.clone_from(self.0);
        } else {
            visit_mut::visit_type_mut(self, ty);
        }
    }
}
