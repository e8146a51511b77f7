//! Checks the public items that no release has yet: a type can grow, and a hook for tests is behind
//! its feature.
//!
//! The lint `unreachable_pub` ensures that each `pub` item can be reached from outside. Items that
//! a macro writes are not seen.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;
use syn::{Attribute, Fields, Ident, ImplItem, Item, Meta, Type, Visibility};

use super::architecture::sources;

/// Only the code that the macros of the same version generate names these modules.
const MACRO_MODULES: [&str; 4] = ["glue", "by_type", "api_macro", "controller_macro"];

/// Handlers take these apart in their parameters, as in `State(pool)`. An open type forbids that.
const EXTRACTORS: [&str; 3] = ["State", "Extension", "HttpExtension"];

const FEATURE: &str = "feature = \"planted-bugs\"";

type Names = BTreeSet<String>;

/// What `api.rs` of the releases names.
struct Released {
    /// The last part of each path.
    items: Names,
    /// These names, and those of all fields, variants and methods.
    words: Names,
    /// The variants of each enum and the fields of each struct, but not of generic ones.
    members: BTreeSet<Names>,
}

fn captures(pattern: &Regex, text: &str) -> Names {
    pattern.captures_iter(text).map(|found| found[1].to_owned()).collect()
}

impl Released {
    fn read() -> Self {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../cluster-tests/released");
        let text = fs::read_to_string(folder.join("api.rs")).unwrap();
        let [item, word, arms, variant, field] =
            [r"(\w+) as _;", r"(\w+)", r"match value \{(.*?)=>", r"T::(\w+)", r"(\w+): _"]
                .map(|pattern| Regex::new(pattern).unwrap());
        let members =
            |arms: &String| captures(if variant.is_match(arms) { &variant } else { &field }, arms);
        Self {
            items: captures(&item, &text),
            words: captures(&word, &text),
            members: captures(&arms, &text).iter().map(members).collect(),
        }
    }
}

struct Check {
    released: Released,
    /// Finds a name that belongs to the tests.
    hook_name: Regex,
    closed_types: Vec<String>,
    hooks: Vec<String>,
    /// New items in modules that rustdoc hides.
    internals: Vec<String>,
    seen: usize,
}

/// The place of an item.
#[derive(Clone)]
struct Module {
    /// Where the files of its submodules are.
    folder: PathBuf,
    is_hidden: bool,
}

fn is_pub(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

/// Whether there is an attribute `name(…)` with one of these contents.
fn has(attributes: &[Attribute], name: &str, contents: &[&str]) -> bool {
    attributes.iter().any(|attribute| {
        matches!(&attribute.meta, Meta::List(list)
            if list.path.is_ident(name) && contents.contains(&&*list.tokens.to_string()))
    })
}

fn is_only_for_tests(attributes: &[Attribute]) -> bool {
    has(attributes, "cfg", &["test", FEATURE])
}

fn is_hidden(attributes: &[Attribute]) -> bool {
    has(attributes, "doc", &["hidden"])
}

impl Check {
    fn of(code: &str) -> Self {
        let hook_name = r"(^|_)(bugs?|planted|fuzz\w*|simulat\w*|for_tests?)($|_)|Bug|Fuzz|Simulat";
        let mut check = Self {
            released: Released::read(),
            hook_name: Regex::new(hook_name).unwrap(),
            closed_types: Vec::new(),
            hooks: Vec::new(),
            internals: Vec::new(),
            seen: 0,
        };
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        check.items(&syn::parse_file(code).unwrap().items, &Module { folder, is_hidden: false });
        check
    }

    fn items(&mut self, items: &[Item], module: &Module) {
        for item in items {
            let (attributes, visibility, name) = match item {
                Item::Mod(inner) => {
                    self.module(inner, module);
                    continue;
                }
                Item::Impl(block) if !is_only_for_tests(&block.attrs) => {
                    self.methods(block);
                    continue;
                }
                Item::Const(it) => (&it.attrs, &it.vis, &it.ident),
                Item::Enum(it) => (&it.attrs, &it.vis, &it.ident),
                Item::Fn(it) => (&it.attrs, &it.vis, &it.sig.ident),
                Item::Static(it) => (&it.attrs, &it.vis, &it.ident),
                Item::Struct(it) => (&it.attrs, &it.vis, &it.ident),
                Item::Trait(it) => (&it.attrs, &it.vis, &it.ident),
                Item::Type(it) => (&it.attrs, &it.vis, &it.ident),
                _ => continue,
            };
            self.assert_not_taken_away(&name.to_string(), visibility, attributes);
            if !is_pub(visibility) || is_only_for_tests(attributes) {
                continue;
            }
            self.seen += 1;
            let name = name.to_string();
            if !self.released.items.contains(&name) {
                if is_hidden(attributes) || self.hook_name.is_match(&name) {
                    self.hooks.push(name.clone());
                } else if module.is_hidden {
                    self.internals.push(name.clone());
                }
            }
            self.members(item, attributes, name);
        }
    }

    /// The programs of the releases are compiled with the feature, and would not notice this.
    fn assert_not_taken_away(&self, name: &str, visibility: &Visibility, attributes: &[Attribute]) {
        let is_released = is_pub(visibility) && self.released.items.contains(name);
        assert!(!(is_released && has(attributes, "cfg", &[FEATURE])), "{name} is released");
    }

    fn module(&mut self, inner: &syn::ItemMod, outer: &Module) {
        let name = inner.ident.to_string();
        self.assert_not_taken_away(&name, &inner.vis, &inner.attrs);
        if is_only_for_tests(&inner.attrs) || MACRO_MODULES.contains(&&*name) {
            return;
        }
        let is_hidden = outer.is_hidden || is_hidden(&inner.attrs);
        let module = Module { folder: outer.folder.join(name), is_hidden };
        if let Some((_, items)) = &inner.content {
            return self.items(items, &module);
        }
        let code = fs::read_to_string(module.folder.with_extension("rs"))
            .or_else(|_| fs::read_to_string(module.folder.join("mod.rs")));
        self.items(&syn::parse_file(&code.unwrap()).unwrap().items, &module);
    }

    fn methods(&mut self, block: &syn::ItemImpl) {
        let Type::Path(owner) = &*block.self_ty else { return };
        let owner = owner.path.segments.last().unwrap().ident.to_string();
        for item in &block.items {
            if let ImplItem::Fn(method) = item
                && is_pub(&method.vis)
            {
                self.member(&owner, &method.sig.ident, &method.attrs);
            }
        }
    }

    /// Checks the variants or fields of a public type.
    fn members(&mut self, item: &Item, attributes: &[Attribute], name: String) {
        let (members, generics, has_private): (Vec<_>, _, _) = match item {
            Item::Enum(it) => {
                let variants = it.variants.iter().map(|variant| (&variant.ident, &variant.attrs));
                (variants.collect(), &it.generics, false)
            }
            Item::Struct(it) => {
                let has_private = it.fields.iter().any(|field| !is_pub(&field.vis));
                (public_fields(&it.fields).collect(), &it.generics, has_private)
            }
            _ => return,
        };
        for (member, attributes) in &members {
            self.member(&name, member, attributes);
        }
        let is_open =
            has_private || attributes.iter().any(|it| it.path().is_ident("non_exhaustive"));
        // The members tell a released type from a new one with the same name.
        let members: Names = members.iter().map(|(member, _)| member.to_string()).collect();
        let is_generic = generics.type_params().next().is_some();
        let is_released = self.released.items.contains(&name)
            && (is_generic || self.released.members.contains(&members));
        let is_extractor = is_generic && EXTRACTORS.contains(&&*name);
        if !is_open && !is_released && !is_extractor {
            self.closed_types.push(name);
        }
    }

    fn member(&mut self, owner: &str, name: &Ident, attributes: &[Attribute]) {
        let name = name.to_string();
        let is_hook = self.hook_name.is_match(owner) || self.hook_name.is_match(&name);
        if (is_hook || is_hidden(attributes))
            && !is_only_for_tests(attributes)
            && !self.released.words.contains(&name)
        {
            self.hooks.push(format!("{owner}::{name}"));
        }
    }
}

fn public_fields(fields: &Fields) -> impl Iterator<Item = (&Ident, &Vec<Attribute>)> {
    let public = fields.iter().filter(|field| is_pub(&field.vis));
    public.filter_map(|field| Some((field.ident.as_ref()?, &field.attrs)))
}

#[test]
fn new_public_types_can_grow_and_new_test_hooks_are_behind_their_feature() {
    let library = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/lib.rs");
    let Check { closed_types, mut hooks, mut internals, seen, .. } =
        Check::of(&fs::read_to_string(library).unwrap());
    assert!(seen > 300, "only {seen} items were looked at");
    assert!(closed_types.is_empty(), "need #[non_exhaustive] or pub(crate): {closed_types:?}");

    // An internal is meant for applications if a part that rustdoc shows offers it.
    let shown = ["prelude", "application", "apps", "config", "node", "server", "socketio"];
    let shown: String = shown.into_iter().flat_map(sources).map(|(_, text)| text).collect();
    let offers = captures(&Regex::new(r"\npub use crate::([^;]*);").unwrap(), &shown);
    let offered = captures(&Regex::new(r"(\w+)").unwrap(), &Vec::from_iter(offers).join(" "));
    internals.retain(|name| !offered.contains(name));
    hooks.extend(internals);
    assert!(hooks.is_empty(), "need #[cfg(feature = \"planted-bugs\")] or pub(crate): {hooks:?}");
}

#[test]
fn check_finds_closed_types() {
    let check = Check::of(
        "pub enum NewEnum { One }
        pub struct NewStruct { pub one: u8 }
        pub struct NewTuple(pub u8);
        mod inner { pub enum Outcome { OfAnotherType } }
        pub enum Refusal { Draining, NoQuorum }
        #[non_exhaustive] pub enum Open { One }
        pub struct Opaque { pub one: u8, two: u8 }
        pub(crate) enum Private { One }",
    );
    assert_eq!(check.closed_types, ["NewEnum", "NewStruct", "NewTuple", "Outcome"]);
}

#[test]
fn check_finds_test_hooks() {
    let check = Check::of(
        r#"pub fn parse_for_fuzzer() {}
        pub fn decode_for_fuzzer() {}
        #[doc(hidden)] pub fn peek() {}
        #[non_exhaustive] pub enum ParcelBug { NoKeeper, Another }
        impl Node { pub fn with_bug(self) {} pub fn debug(self) {} }
        #[doc(hidden)] pub mod inner { pub fn count() {} }
        #[cfg(feature = "planted-bugs")] pub fn plant_bug() {}
        #[cfg(feature = "planted-bugs")] pub mod simulated { pub fn start_simulated() {} }"#,
    );
    assert_eq!(check.hooks, ["decode_for_fuzzer", "peek", "ParcelBug::Another", "Node::with_bug"]);
    assert_eq!(check.internals, ["count"]);
}
