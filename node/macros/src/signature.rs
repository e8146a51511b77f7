//! Checks the signatures of handlers and of exported functions.

use proc_macro2::Span;
use syn::spanned::Spanned as _;
use syn::{
    Error, FnArg, GenericParam, PatType, Receiver, ReceiverKind, Result, ReturnType, Signature,
    Type, TypePath,
};

/// Refuses a receiver that is not `&self`, because the calls of `who` share the instance.
pub(crate) fn check_shared(receiver: &Receiver, who: &str) -> Result<()> {
    let why = match receiver.kind {
        ReceiverKind::Reference(_, _, None) => return Ok(()),
        ReceiverKind::Reference(..) => {
            format!("{who} run at the same time: take `&self`, and keep what changes in a `Mutex`")
        }
        _ => "take `&self`: all calls share the instance".to_owned(),
    };
    Err(Error::new(receiver.span(), why))
}

/// Refuses generic types, because no caller could choose them.
pub(crate) fn check_generics(signature: &Signature) -> Result<()> {
    let of_types =
        |of: &&GenericParam| matches!(of, GenericParam::Type(_) | GenericParam::Const(_));
    match signature.generics.params.iter().find(of_types) {
        Some(generic) => Err(Error::new(generic.span(), "this cannot be generic: name the type")),
        None => Ok(()),
    }
}

/// The parameters without the receiver.
pub(crate) fn parameters(signature: &Signature) -> impl Iterator<Item = &PatType> {
    signature.inputs.iter().filter_map(|argument| match argument {
        FnArg::Typed(typed) => Some(typed),
        FnArg::Receiver(_) => None,
    })
}

/// Returns the type of a parameter, or an error if no value can be supplied for it.
pub(crate) fn fillable(parameter: &PatType) -> Result<Type> {
    let of = &*parameter.ty;
    let refused = |span: Span, why: &str| Err(Error::new(span, why));
    match of {
        Type::Reference(reference) => {
            refused(reference.span(), "take it by value: a `String`, not a `&str`")
        }
        Type::ImplTrait(of) => refused(of.span(), "this cannot be generic: name the type"),
        Type::Path(path) if is_named(path, "Ack") => {
            refused(path.span(), "the ack is what the function returns: its value, or its error")
        }
        _ => Ok(of.clone()),
    }
}

/// Whether the return type is named `Result`. An alias with another name is not recognized.
pub(crate) fn returns_result(signature: &Signature) -> bool {
    matches!(&signature.output, ReturnType::Type(_, of)
        if matches!(&**of, Type::Path(path) if is_named(path, "Result")))
}

fn is_named(path: &TypePath, name: &str) -> bool {
    path.path.segments.last().is_some_and(|last| last.ident == name)
}
