//! Reads an `impl` block, and refuses what cannot be a child or an entity.

use std::fmt;

use proc_macro2::{Span, TokenStream};
use quote::ToTokens;
use syn::ext::IdentExt;
use syn::parse::{Parse, Parser};
use syn::punctuated::Punctuated;
use syn::visit_mut::{self, VisitMut};
use syn::{
    Attribute, Error, Expr, FnArg, GenericArgument, Ident, ImplItem, ImplItemFn, ItemImpl, LitInt,
    LitStr, Meta, Pat, PatType, PathArguments, PathSegment, ReceiverKind, Result, ReturnType,
    Token, Type, Visibility, bracketed, parse_quote,
};

use crate::argument_paths::ArgumentPaths;
use crate::versions::Versions;
use crate::{early_exit, reply_methods};

/// How many entries a history keeps if the option gives no number.
const HISTORY_ENTRIES: u64 = 100;

/// The attribute on the block. It displays as its name.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Flavor {
    Child,
    Entity,
}

impl Flavor {
    /// Returns the name of the type that the methods receive.
    pub(crate) fn context(self) -> &'static str {
        match self {
            Self::Child => "Context",
            Self::Entity => "Turn",
        }
    }
}

impl fmt::Display for Flavor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Child => "child",
            Self::Entity => "entity",
        })
    }
}

/// The `impl` block of a child or an entity.
pub(crate) struct Actor {
    pub(crate) flavor: Flavor,
    pub(crate) ty: Type,
    pub(crate) name: Ident,
    pub(crate) options: Options,
    pub(crate) functions: Vec<Function>,
    /// Errors in the bodies of methods. The block is still expanded, so that no others follow.
    pub(crate) mistakes: Vec<Error>,
}

#[derive(Default)]
pub(crate) struct Options {
    pub(crate) kind: Option<Expr>,
    pub(crate) env: Option<Type>,
    pub(crate) versions: Versions,
    pub(crate) is_stateless: bool,
    /// How many entries the history of an entity keeps; 0 without one.
    pub(crate) history: u64,
    pub(crate) redacted: Vec<LitStr>,
}

pub(crate) struct Function {
    pub(crate) role: Role,
    pub(crate) name: Ident,
    pub(crate) visibility: Visibility,
    pub(crate) is_exposed: bool,
    pub(crate) docs: Vec<Attribute>,
    pub(crate) cfgs: Vec<Attribute>,
    pub(crate) is_async: bool,
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) paths: ArgumentPaths,
    pub(crate) takes_context: bool,
    /// Whether neither `self` nor the context is mutable.
    pub(crate) only_reads: bool,
    /// Whether `self` is not mutable.
    pub(crate) keeps_state: bool,
    pub(crate) output: Type,
    /// The type of the entries, if the function returns a log.
    pub(crate) log_entry: Option<GenericArgument>,
}

impl Function {
    /// Returns the names under which it reads its arguments; `None` if a parameter is flattened.
    pub(crate) fn accepted_names(&self) -> Option<Vec<String>> {
        let mut names = Vec::new();
        for parameter in self.parameters.iter().filter(|parameter| !parameter.is_skipped()) {
            names.push(parameter.field()?);
            names.extend(parameter.aliases());
        }
        Some(names)
    }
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
    Gap,
    /// These two contain the name in the store.
    Reply(String),
    Job(String),
}

impl Role {
    /// Returns the name under which a handle offers the function.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Method(name) | Self::Reply(name) | Self::Job(name) => Some(name),
            Self::New
            | Self::Start
            | Self::Stop
            | Self::Merge
            | Self::Inspect
            | Self::Receive
            | Self::Gap => None,
        }
    }
}

pub(crate) struct Parameter {
    pub(crate) name: Ident,
    pub(crate) ty: Type,
    pub(crate) serde: Vec<Attribute>,
    pub(crate) is_redacted: bool,
}

impl Parameter {
    /// Returns its name in messages; `None` if it is flattened, and so has many.
    pub(crate) fn field(&self) -> Option<String> {
        let name = self.name.unraw().to_string();
        let mut field = name.strip_prefix('_').unwrap_or(&name).to_owned();
        for option in self.serde_options() {
            if option.path().is_ident("flatten") {
                return None;
            }
            if option.path().is_ident("rename") {
                field = text_of(&option)?;
            }
        }
        Some(field)
    }

    /// Returns the other names under which a message can have it.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = String> {
        let aliases = self.serde_options().filter(|option| option.path().is_ident("alias"));
        aliases.filter_map(|option| text_of(&option))
    }

    fn is_skipped(&self) -> bool {
        let skips = |option: Meta| {
            ["skip", "skip_deserializing"].iter().any(|name| option.path().is_ident(name))
        };
        self.serde_options().any(skips)
    }

    fn serde_options(&self) -> impl Iterator<Item = Meta> {
        let list = Punctuated::<Meta, Token![,]>::parse_terminated;
        self.serde.iter().flat_map(move |serde| serde.parse_args_with(list)).flatten()
    }
}

/// Returns the text of an option such as `rename = "old"`.
fn text_of(option: &Meta) -> Option<String> {
    let value = option.require_name_value().ok()?.value.to_token_stream();
    Some(syn::parse2::<LitStr>(value).ok()?.value())
}

pub(crate) fn refuse<T>(place: impl ToTokens, advice: &str) -> Result<T> {
    Err(Error::new_spanned(place, advice))
}

pub(crate) fn actor(flavor: Flavor, arguments: TokenStream, block: &ItemImpl) -> Result<Actor> {
    let mut options = options(flavor, arguments)?;
    let ty = (*block.self_ty).clone();
    if let Some((name, _)) = &block.trait_ {
        return refuse(
            name,
            &format!("put `#[ordu::{flavor}]` on an `impl` block without a trait"),
        );
    }
    if !block.generics.params.is_empty() {
        let advice = "a kind is one type: remove the parameters, or wrap each instance in a type";
        return refuse(&block.generics, advice);
    }
    let Some(name) = last_segment(&ty).map(|segment| segment.ident.clone()) else {
        return refuse(ty, &format!("the {flavor} must be a struct or an enum"));
    };
    options.kind.get_or_insert_with(|| default_kind(&name));
    let mut functions = Vec::<Function>::new();
    let mut mistakes = Vec::new();
    let replies = if flavor == Flavor::Entity { reply_methods::used_in(block) } else { Vec::new() };
    for item in &block.items {
        let ImplItem::Fn(item) = item else { continue };
        let mut paths = ArgumentPaths::default();
        let Some(mut role) = role(flavor, item, &mut paths)? else { continue };
        if let Role::Method(name) = &role
            && replies.contains(&item.sig.ident)
        {
            let advice = "this method receives a reply, or the outcome of a job; put \
                          `#[ordu(reply)]` on it";
            mistakes.push(Error::new_spanned(&item.sig.ident, advice));
            role = Role::Reply(name.clone());
        }
        check_role(flavor, &role, &item.sig.ident)?;
        let is_plain = matches!(role, Role::Method(_));
        let next = match function(flavor, role, paths, item.clone(), &ty) {
            Ok(next) => next,
            // This is usually a helper. Without the kind, each use of it would be an error too.
            Err(mistake) if is_plain => {
                mistakes.push(mistake);
                continue;
            }
            Err(error) => return Err(error),
        };
        if commits_on_none(flavor, &next) {
            mistakes.extend(early_exit::check(&mut item.clone()).err());
        }
        let collides = |earlier: &&Function| {
            let has_name = earlier.role.name().is_some_and(|name| Some(name) == next.role.name());
            (has_name || earlier.role == next.role) && earlier.cfgs.is_empty()
        };
        if let Some(first) = functions.iter().find(collides) {
            let advice = format!("`{}` has the same hook or name; change one of them", first.name);
            return refuse(next.name, &advice);
        }
        if next.role.name().is_some() && next.name.unraw() == "as_handle" {
            return refuse(next.name, "the handle has its own `as_handle`; rename this method");
        }
        if next.role == Role::Merge && options.is_stateless {
            let advice = "there is no state to merge; remove `stateless` or this hook";
            return refuse(next.name, advice);
        }
        functions.push(next);
    }
    Ok(Actor { flavor, ty, name, options, functions, mistakes })
}

/// Returns whether the rule of [`early_exit`] applies to `function`.
fn commits_on_none(flavor: Flavor, function: &Function) -> bool {
    flavor == Flavor::Entity
        && matches!(function.role, Role::Method(_) | Role::Reply(_))
        && !function.only_reads
        && argument_of("Option", &function.output).is_some()
}

/// Keeps clippy from asking for the `?` that [`early_exit`] forbids.
pub(crate) fn allow_let_else(actor: &Actor, block: &mut ItemImpl) {
    for function in
        actor.functions.iter().filter(|function| commits_on_none(actor.flavor, function))
    {
        for item in &mut block.items {
            if let ImplItem::Fn(method) = item
                && method.sig.ident == function.name
            {
                method.attrs.push(syn::parse_quote!(#[allow(clippy::question_mark)]));
            }
        }
    }
}

fn check_role(flavor: Flavor, role: &Role, name: &Ident) -> Result<()> {
    let advice = match role {
        Role::Reply(_) | Role::Job(_) if flavor == Flavor::Child => {
            "only an entity has replies and jobs; use `#[ordu::entity]`, or `cx.spawn`"
        }
        _ if flavor == Flavor::Child => return Ok(()),
        Role::New => "an entity begins with its `Default` value; set it up in a method instead",
        Role::Merge => "an entity has one history, and never merges; remove this hook",
        Role::Inspect => "the console shows the stored state of an entity; remove this hook",
        Role::Receive | Role::Gap => {
            "an entity joins no group; let a child receive the value, and call it"
        }
        Role::Method(_) | Role::Start | Role::Stop | Role::Reply(_) | Role::Job(_) => return Ok(()),
    };
    refuse(name, advice)
}

/// Returns the kind of a child without the option `kind`, which is its name in the code.
pub(crate) fn default_kind(name: &Ident) -> Expr {
    let text = name.unraw().to_string();
    parse_quote!(#text)
}

pub(crate) fn options(flavor: Flavor, arguments: TokenStream) -> Result<Options> {
    let mut options = Options::default();
    let parser = syn::meta::parser(|meta| {
        if options.versions.parse_option(&meta)? {
            return Ok(());
        }
        match meta.path.require_ident()?.to_string().as_str() {
            "kind" => options.kind = Some(meta.value()?.parse()?),
            "env" => options.env = Some(meta.value()?.parse()?),
            "stateless" if flavor == Flavor::Entity => {
                let advice = "an entity has a state; remove `stateless`, or use `#[ordu::child]`";
                return Err(meta.error(advice));
            }
            "history" if flavor == Flavor::Entity => {
                options.history = HISTORY_ENTRIES;
                if meta.input.peek(Token![=]) {
                    options.history = meta.value()?.parse::<LitInt>()?.base10_parse()?;
                }
            }
            "redact" if flavor == Flavor::Entity => {
                let names;
                let list = meta.value()?;
                bracketed!(names in list);
                options
                    .redacted
                    .extend(names.parse_terminated(<LitStr as Parse>::parse, Token![,])?);
            }
            "stateless" => options.is_stateless = true,
            _ if flavor == Flavor::Entity => {
                let advice =
                    "use `kind`, `env`, `history`, `redact`, `version`, `oldest` or `removed`";
                return Err(meta.error(advice));
            }
            _ => {
                let advice = "use `kind`, `env`, `stateless`, `version`, `oldest` or `removed`";
                return Err(meta.error(advice));
            }
        }
        Ok(())
    });
    parser.parse2(arguments)?;
    // The store outlives a rename of the type, so an entity has no default.
    if flavor == Flavor::Entity && options.kind.is_none() {
        let advice = "name the kind of the entity, as in `#[ordu::entity(kind = \"cart\")]`";
        return Err(Error::new(Span::call_site(), advice));
    }
    options.versions.check()?;
    if let Some(option) = options.versions.option_of_state().filter(|_| options.is_stateless) {
        return refuse(option, "there is no state to read; remove `stateless` or this option");
    }
    Ok(options)
}

/// Returns `None` for a function that the node never calls. Collects its `paths` on the way.
fn role(flavor: Flavor, item: &ImplItemFn, paths: &mut ArgumentPaths) -> Result<Option<Role>> {
    let own_name = item.sig.ident.unraw().to_string();
    let mut role = None;
    for attribute in attributes(&item.attrs, "ordu") {
        attribute.parse_nested_meta(|meta| {
            if paths.parse_option(&meta)? {
                return Ok(());
            }
            let next = match meta.path.require_ident()?.to_string().as_str() {
                "expose" if flavor == Flavor::Entity => return Ok(()),
                "start" => Role::Start,
                "stop" => Role::Stop,
                "merge" => Role::Merge,
                "inspect" => Role::Inspect,
                "receive" => Role::Receive,
                "gap" => Role::Gap,
                "reply" => Role::Reply(own_name.clone()),
                "job" => Role::Job(own_name.clone()),
                "name" => Role::Method(meta.value()?.parse::<LitStr>()?.value()),
                _ if flavor == Flavor::Entity => {
                    let advice = "use `start`, `stop`, `reply`, `job`, `expose`, `name`, `removed` \
                                  or `ignorable`";
                    return Err(meta.error(advice));
                }
                _ => {
                    let advice = "use `start`, `stop`, `merge`, `inspect`, `receive`, `gap`, `name`, \
                                  `removed` or `ignorable`";
                    return Err(meta.error(advice));
                }
            };
            if next == Role::Method(String::new()) {
                return Err(meta.error("give the method a name that is not empty"));
            }
            role = Some(match (role.take(), next) {
                (None, next) => next,
                (Some(Role::Reply(_)), Role::Method(name))
                | (Some(Role::Method(name)), Role::Reply(_)) => Role::Reply(name),
                (Some(Role::Job(_)), Role::Method(name))
                | (Some(Role::Method(name)), Role::Job(_)) => Role::Job(name),
                (Some(_), _) => return Err(meta.error("use one function for each hook")),
            });
            Ok(())
        })?;
    }
    let name = &item.sig.ident;
    let is_job = matches!(role, Some(Role::Job(_)));
    match item.sig.receiver() {
        Some(receiver) if is_job => {
            refuse(receiver, "a job runs outside the turns; remove `self`, and call `job.handle()`")
        }
        None if is_job => Ok(role),
        Some(receiver) if !matches!(receiver.kind, ReceiverKind::Reference(..)) => {
            refuse(receiver, "take `&self` or `&mut self`: the value lives on after the method")
        }
        Some(_) => Ok(role.or(Some(Role::Method(own_name)))),
        None if role.is_some() => {
            refuse(name, "take `&self` or `&mut self` as the first parameter")
        }
        None => Ok((name == "new").then_some(Role::New)),
    }
}

fn function(
    flavor: Flavor,
    role: Role,
    paths: ArgumentPaths,
    item: ImplItemFn,
    own: &Type,
) -> Result<Function> {
    let ImplItemFn { attrs, vis: visibility, mut sig, .. } = item;
    if !sig.generics.params.is_empty() {
        let advice = "a message has fixed types; name them, or move this to another `impl` block";
        return refuse(sig.generics, advice);
    }
    ReplaceSelf(own).visit_signature_mut(&mut sig);
    let is_shared = |it: &syn::Receiver| matches!(it.kind, ReceiverKind::Reference(_, _, None));
    let keeps_state = sig.receiver().is_none_or(is_shared);
    let only_reads = sig.inputs.iter().all(|input| match input {
        FnArg::Receiver(_) => keeps_state,
        FnArg::Typed(input) => {
            !matches!(&*input.ty, Type::Reference(borrow) if borrow.mutability.is_some())
        }
    });
    let typed = |input| if let FnArg::Typed(input) = input { Some(input) } else { None };
    let mut inputs: Vec<PatType> = sig.inputs.into_iter().filter_map(typed).collect();
    let context = if matches!(role, Role::Job(_)) { "Job" } else { flavor.context() };
    let takes_context = inputs.pop_if(|input| is_reference_to(context, &input.ty)).is_some();
    let parameters = inputs.into_iter().map(|input| parameter(flavor, input, &role));
    let parameters = parameters.collect::<Result<Vec<_>>>()?;
    let mut log_entry = None;
    let output = match sig.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => {
            log_entry = entry_of_log(&output).cloned();
            if log_entry.is_some() { *output } else { owned(*output)? }
        }
    };
    let is_exposed = has_flag(&attrs, "expose");
    if is_exposed && !matches!(role, Role::Method(_)) {
        return refuse(
            sig.ident,
            "only Ordu may run a hook, a job or a reply method; remove `expose`",
        );
    }
    let function = Function {
        role,
        name: sig.ident,
        visibility,
        is_exposed,
        docs: attributes(&attrs, "doc"),
        cfgs: attributes(&attrs, "cfg"),
        is_async: sig.asyncness.is_some(),
        parameters,
        paths,
        takes_context,
        only_reads,
        keeps_state,
        output,
        log_entry,
    };
    check_signature(flavor, &function)?;
    function.paths.check(function.role.name().is_some(), function.accepted_names().as_deref())?;
    Ok(function)
}

/// Refuses a hook with parameters that the node cannot pass.
fn check_signature(flavor: Flavor, function: &Function) -> Result<()> {
    let count = function.parameters.len();
    let is_plain = !function.is_async && !function.takes_context;
    if function.log_entry.is_some() && flavor == Flavor::Child {
        return refuse(&function.output, "only an entity has a `Log`; use `#[ordu::entity]`");
    }
    let (fits, shape) = match function.role {
        Role::Method(_) if function.log_entry.is_some() => {
            (is_plain && function.only_reads, "(&self, ..) -> &Log<T>")
        }
        Role::Method(_) | Role::New => return Ok(()),
        Role::Reply(_) => {
            if let Some(attribute) =
                function.parameters.last().and_then(|reply| reply.serde.first())
            {
                return refuse(
                    attribute,
                    "the sender of a reply encodes it; remove this attribute",
                );
            }
            (1 <= count, "(&mut self, .., reply: Reply, cx: &mut Turn<Self>)")
        }
        Role::Job(_) => {
            let advice = format!(
                "write this function as `async fn {}(.., job: &Job<Self>) -> JobResult<T, E>`",
                function.name
            );
            return if function.is_async { Ok(()) } else { refuse(&function.name, &advice) };
        }
        Role::Start | Role::Stop if flavor == Flavor::Entity => {
            (count == 0, "(&mut self, cx: &mut Turn<Self>)")
        }
        Role::Start | Role::Gap => (count == 0, "(&mut self, cx: &mut Context<Self>)"),
        Role::Stop => (count <= 1, "(&mut self, reason: StopReason, cx: &mut Context<Self>)"),
        Role::Merge => (count == 1, "(&mut self, other: Self, cx: &mut Context<Self>)"),
        Role::Inspect => (count == 0 && is_plain, "(&self) -> Option<String>"),
        Role::Receive => (count == 1, "(&mut self, message: Message, cx: &mut Context<Self>)"),
    };
    if fits {
        return Ok(());
    }
    let name = &function.name;
    refuse(name, &format!("write this function as `fn {name}{shape}`"))
}

fn parameter(flavor: Flavor, input: PatType, role: &Role) -> Result<Parameter> {
    if matches!(role, Role::Job(_)) && is_context(flavor, &input.ty) {
        return refuse(input.ty, "a job runs outside the turns; take a `&Job<Self>` instead");
    }
    if is_reference_to("Job", &input.ty) && flavor == Flavor::Entity {
        return refuse(input.ty, "a `Job` is the last parameter of a function with `#[ordu(job)]`");
    }
    if is_context(flavor, &input.ty) {
        return refuse(input, "make the context the last parameter");
    }
    if is_context(Flavor::Child, &input.ty) {
        return refuse(input.ty, "only a child has a `Context`; an entity takes a `Turn<Self>`");
    }
    if is_context(Flavor::Entity, &input.ty) {
        let advice =
            "only an entity has a `Turn`; take a `Context<Self>`, or use `#[ordu::entity]`";
        return refuse(input.ty, advice);
    }
    let name = match (*input.pat, role) {
        (Pat::Ident(pattern), Role::Method(_) | Role::Reply(_) | Role::Job(_)) => pattern.ident,
        (pattern, Role::Method(_) | Role::Reply(_) | Role::Job(_)) => {
            return refuse(pattern, "give this parameter a name, which messages will contain");
        }
        (_, _) => parse_quote!(value),
    };
    let is_redacted = has_flag(&input.attrs, "redact");
    let marks = attributes(&input.attrs, "ordu");
    if let Some(mark) = marks.first().filter(|_| !is_redacted || flavor == Flavor::Child) {
        return refuse(mark, "the only option for a parameter is `redact`, in an entity");
    }
    let serde = attributes(&input.attrs, "serde");
    Ok(Parameter { name, ty: owned(*input.ty)?, serde, is_redacted })
}

/// Returns whether one of the attributes is like `#[ordu(flag)]`, perhaps with further options.
fn has_flag(all: &[Attribute], flag: &str) -> bool {
    let list = Punctuated::<Meta, Token![,]>::parse_terminated;
    let options = attributes(all, "ordu").into_iter().flat_map(|own| own.parse_args_with(list));
    options.flatten().any(|option| matches!(option, Meta::Path(path) if path.is_ident(flag)))
}

pub(crate) fn owned(ty: Type) -> Result<Type> {
    if matches!(ty, Type::Reference(_) | Type::ImplTrait(_)) {
        let advice = "this value travels between nodes: use an owned type such as `String`, or \
                      move a helper to another `impl` block";
        return refuse(ty, advice);
    }
    Ok(ty)
}

fn is_context(flavor: Flavor, ty: &Type) -> bool {
    is_reference_to(flavor.context(), ty)
}

fn is_reference_to(name: &str, ty: &Type) -> bool {
    let Type::Reference(reference) = ty else { return false };
    last_segment(&reference.elem).is_some_and(|segment| segment.ident == name)
}

pub(crate) fn last_segment(ty: &Type) -> Option<&PathSegment> {
    if let Type::Group(group) = ty {
        return last_segment(&group.elem);
    }
    if let Type::Path(path) = ty { path.path.segments.last() } else { None }
}

/// Returns `T` if `ty` is `Later<T>`.
pub(crate) fn later(ty: &Type) -> Option<&GenericArgument> {
    argument_of("Later", ty)
}

/// Returns `T` if `ty` is `&Log<T>` or `Option<&Log<T>>`.
fn entry_of_log(ty: &Type) -> Option<&GenericArgument> {
    let inner =
        if let Some(GenericArgument::Type(inner)) = argument_of("Option", ty) { inner } else { ty };
    let Type::Reference(reference) = inner else { return None };
    argument_of("Log", &reference.elem)
}

/// Returns `T` if `ty` is `name<T>`.
pub(crate) fn argument_of<'a>(name: &str, ty: &'a Type) -> Option<&'a GenericArgument> {
    let segment = last_segment(ty).filter(|segment| segment.ident == name)?;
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
                input
                    .attrs
                    .retain(|own| !own.path().is_ident("serde") && !own.path().is_ident("ordu"));
            }
        }
    }
}

/// Makes a signature or a field valid outside the item of its type.
pub(crate) struct ReplaceSelf<'a>(pub(crate) &'a Type);

impl VisitMut for ReplaceSelf<'_> {
    fn visit_type_mut(&mut self, ty: &mut Type) {
        if matches!(ty, Type::Path(path) if path.path.is_ident("Self")) {
            ty.clone_from(self.0);
        } else {
            visit_mut::visit_type_mut(self, ty);
        }
    }
}
