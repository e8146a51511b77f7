//! Checks the items that rustdoc shows, and that the last release lacks: an enum can grow, and a
//! hook for tests is behind its feature. Fields, variants and what a macro writes are not seen.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;
use syn::{Attribute, Ident, ImplItem, Item, Meta, Visibility};

/// Only the code that the macros of the same version generate names these modules.
const MACRO_MODULES: [&str; 4] = ["glue", "by_type", "api_macro", "controller_macro"];

/// `internals.rs` exports these whole.
const INTERNAL_MODULES: [&str; 2] = ["codec", "v3"];

const FEATURE: &str = "feature = \"planted-bugs\"";

struct Check {
    /// Each word in `api.rs` of the last release, and in `internals.rs`.
    released: BTreeSet<String>,
    /// Finds a name that belongs to the tests.
    hook_name: Regex,
    closed_enums: Vec<String>,
    hooks: Vec<String>,
    seen: usize,
}

/// Whether there is an attribute `name(…)` with one of these contents.
fn has(attributes: &[Attribute], name: &str, contents: &[&str]) -> bool {
    attributes.iter().any(|attribute| {
        matches!(&attribute.meta, Meta::List(list)
            if list.path.is_ident(name) && contents.contains(&&*list.tokens.to_string()))
    })
}

fn is_shown(attributes: &[Attribute]) -> bool {
    !has(attributes, "cfg", &["test", FEATURE]) && !has(attributes, "doc", &["hidden"])
}

impl Check {
    fn of(code: &str) -> Self {
        let node = Path::new(env!("CARGO_MANIFEST_DIR"));
        let api = fs::read_to_string(node.join("../cluster-tests/released/api.rs")).unwrap();
        let api = api + include_str!("../../src/internals.rs");
        let word = Regex::new(r"\w+").unwrap();
        let hook_name = r"(^|_)(bugs?|planted|fuzz\w*|simulat\w*|for_tests?)($|_)|Bug|Fuzz|Simulat";
        let mut check = Self {
            released: word.find_iter(&api).map(|found| found.as_str().to_owned()).collect(),
            hook_name: Regex::new(hook_name).unwrap(),
            closed_enums: Vec::new(),
            hooks: Vec::new(),
            seen: 0,
        };
        check.items(&syn::parse_file(code).unwrap().items, &node.join("src"));
        check
    }

    /// `folder` has the files of the submodules.
    fn items(&mut self, items: &[Item], folder: &Path) {
        for item in items {
            match item {
                Item::Mod(inner) => self.module(inner, folder.join(inner.ident.to_string())),
                Item::Impl(block) if is_shown(&block.attrs) => {
                    for item in &block.items {
                        if let ImplItem::Fn(it) = item {
                            self.is_new(&it.attrs, &it.vis, &it.sig.ident);
                        }
                    }
                }
                Item::Enum(it) => {
                    let can_grow = it.attrs.iter().any(|it| it.path().is_ident("non_exhaustive"));
                    if self.is_new(&it.attrs, &it.vis, &it.ident) && !can_grow {
                        self.closed_enums.push(it.ident.to_string());
                    }
                }
                Item::Const(it) => _ = self.is_new(&it.attrs, &it.vis, &it.ident),
                Item::Static(it) => _ = self.is_new(&it.attrs, &it.vis, &it.ident),
                Item::Trait(it) => _ = self.is_new(&it.attrs, &it.vis, &it.ident),
                Item::Type(it) => _ = self.is_new(&it.attrs, &it.vis, &it.ident),
                Item::Fn(it) => _ = self.is_new(&it.attrs, &it.vis, &it.sig.ident),
                Item::Struct(it) => _ = self.is_new(&it.attrs, &it.vis, &it.ident),
                _ => {}
            }
        }
    }

    fn module(&mut self, inner: &syn::ItemMod, folder: PathBuf) {
        let mut unshown = MACRO_MODULES.iter().chain(&INTERNAL_MODULES);
        if !is_shown(&inner.attrs) || unshown.any(|name| inner.ident == name) {
            return;
        }
        if let Some((_, items)) = &inner.content {
            return self.items(items, &folder);
        }
        let code = fs::read_to_string(folder.with_extension("rs"))
            .or_else(|_| fs::read_to_string(folder.join("mod.rs")));
        self.items(&syn::parse_file(&code.unwrap()).unwrap().items, &folder);
    }

    /// Whether this is a new item that rustdoc shows. Notes it if it is a hook.
    fn is_new(&mut self, attributes: &[Attribute], visibility: &Visibility, name: &Ident) -> bool {
        if !matches!(visibility, Visibility::Public(_)) || !is_shown(attributes) {
            return false;
        }
        self.seen += 1;
        let name = name.to_string();
        let is_new = !self.released.contains(&name);
        if is_new && self.hook_name.is_match(&name) {
            self.hooks.push(name);
        }
        is_new
    }
}

#[test]
fn new_public_enums_can_grow_and_new_test_hooks_are_behind_their_feature() {
    let library = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/lib.rs");
    let Check { closed_enums, hooks, seen, .. } = Check::of(&fs::read_to_string(library).unwrap());
    assert!(seen > 300, "only {seen} items were looked at");
    assert!(closed_enums.is_empty(), "need #[non_exhaustive] or pub(crate): {closed_enums:?}");
    assert!(hooks.is_empty(), "need #[cfg(feature = \"planted-bugs\")] or pub(crate): {hooks:?}");
}

#[test]
fn only_the_modules_for_the_macros_are_hidden() {
    let hidden = Regex::new(r"#\[doc\(hidden\)\]\s*(pub [^;{(]*)").unwrap();
    let code: String = super::architecture::sources("").into_iter().map(|(_, text)| text).collect();
    let found: BTreeSet<_> = hidden.captures_iter(&code).map(|it| it[1].to_owned()).collect();
    assert_eq!(Vec::from_iter(found), ["pub mod api_macro", "pub mod controller_macro"]);
}

#[test]
fn check_finds_closed_enums_and_test_hooks() {
    let check = Check::of(
        r#"pub enum NewEnum { One }
        pub enum EmitError { Draining }
        #[non_exhaustive] pub enum Growing { One }
        pub(crate) enum Private { One }
        #[doc(hidden)] pub mod inner { pub enum Internal { One } }
        pub fn read_for_fuzzer() {}
        impl Node { pub fn with_bug(self) {} pub fn debug(self) {} }
        #[cfg(feature = "planted-bugs")] pub fn plant_bug() {}"#,
    );
    assert_eq!(check.closed_enums, ["NewEnum"]);
    assert_eq!(check.hooks, ["read_for_fuzzer", "with_bug"]);
}
