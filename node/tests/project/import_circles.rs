//! Checks that the files of a part have a reading order: only a few import each other in a circle.
//!
//! Only `use` lines count. A call of a method that another file defines is no import.

use std::collections::{BTreeMap, BTreeSet};

use syn::{Item, ItemUse, UseTree, Visibility};

use super::architecture::{code, is_test, sources};

const MAX_CIRCLE: usize = 4;

/// The reading orders that the `mod.rs` of these parts give.
const READING_ORDERS: [(&str, &str); 5] = [
    (
        "util",
        "lock system errors interim_log ticks fairness random scheduling limits keys failure_log room_list",
    ),
    ("protocol", "engineio socketio"),
    (
        "server",
        "auth base objects broadcast session handlers socket namespace io single_task connection",
    ),
    ("raft", "config base network storage apply parcels proposals membership lifecycle"),
    (
        "state",
        "change nodes sockets sessions once_keys revocations buckets tenure programs workers callers sliced_calls recovery presence lookup apply snapshot",
    ),
];

/// The path of a module or an item, without `crate`.
type ItemPath = Vec<String>;

struct Import {
    path: ItemPath,
    /// False for a `pub use` that only passes the name on.
    is_used: bool,
}

/// The imports of each module, by the names that they have in it.
pub(super) struct Modules(BTreeMap<ItemPath, BTreeMap<String, Import>>);

impl Modules {
    fn of_node() -> Self {
        let root = concat!(env!("CARGO_MANIFEST_DIR"), "/src");
        let sources = sources("");
        let files = sources.iter().filter(|(path, _)| !is_test(path));
        let files =
            files.map(|(path, text)| (path.strip_prefix(root).unwrap().to_str().unwrap(), &**text));
        Self::parse(files)
    }

    pub(super) fn parse<'a>(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let module = |(file, text): (&str, &str)| {
            let module = module_of(file);
            let imports = imports(&module, text);
            (module, imports)
        };
        Self(files.into_iter().map(module).collect())
    }

    /// The module that defines an item, behind any re-exports.
    fn defining(&self, path: &[String]) -> Option<&ItemPath> {
        let (module, imports) =
            (1..=path.len()).rev().find_map(|length| self.0.get_key_value(&path[..length]))?;
        match path.get(module.len()).and_then(|name| imports.get(name)) {
            Some(import) if !import.path.starts_with(&path[..=module.len()]) => {
                self.defining(&[&import.path, &path[module.len() + 1..]].concat())
            }
            _ => Some(module),
        }
    }

    fn reachable<'a>(&'a self, from: &'a ItemPath) -> BTreeSet<&'a ItemPath> {
        let (mut reached, mut next) = (BTreeSet::new(), vec![from]);
        while let Some(module) = next.pop() {
            if reached.insert(module) {
                let used = self.0[module].values().filter(|import| import.is_used);
                next.extend(used.filter_map(|import| self.defining(&import.path)));
            }
        }
        reached
    }

    /// The groups of modules in which each reaches all others.
    fn circles(&self) -> BTreeSet<Vec<String>> {
        let reach: BTreeMap<_, _> =
            self.0.keys().map(|from| (from, self.reachable(from))).collect();
        let circle = |module| {
            let members = reach[module].iter().filter(|other| reach[**other].contains(module));
            members.map(|member| member.join("/")).collect::<Vec<_>>()
        };
        self.0.keys().map(circle).filter(|circle| circle.len() > 1).collect()
    }
}

fn module_of(file: &str) -> ItemPath {
    file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').map(str::to_owned).collect()
}

fn follow(path: &mut ItemPath, name: String) {
    match &*name {
        "crate" => path.clear(),
        "super" => drop(path.pop()),
        "self" => {}
        _ => path.push(name),
    }
}

fn imports(module: &ItemPath, text: &str) -> BTreeMap<String, Import> {
    let code = code(text);
    let words = || code.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let mut imports = BTreeMap::new();
    for item in syn::parse_file(text).unwrap().items {
        let Item::Use(item @ ItemUse { leading_colon: None, .. }) = item else { continue };
        for (name, path) in flatten(&item.tree, module.clone()) {
            let is_private = matches!(item.vis, Visibility::Inherited);
            let is_used = is_private || words().filter(|word| *word == name).count() > 1;
            imports.insert(name, Import { path, is_used });
        }
    }
    imports
}

/// The names that a `use` brings in, with their paths. The path of another crate looks like one
/// inside the importing module, and so leads to no other module.
fn flatten(tree: &UseTree, mut path: ItemPath) -> Vec<(String, ItemPath)> {
    match tree {
        UseTree::Path(step) => {
            follow(&mut path, step.ident.to_string());
            flatten(&step.tree, path)
        }
        UseTree::Name(last) => {
            follow(&mut path, last.ident.to_string());
            vec![(path.last().unwrap().clone(), path)]
        }
        UseTree::Rename(last) => {
            follow(&mut path, last.ident.to_string());
            let name = if last.rename == "_" { &last.ident } else { &last.rename };
            vec![(name.to_string(), path)]
        }
        UseTree::Glob(_) => vec![(path.join("::"), path)],
        UseTree::Group(group) => {
            group.items.iter().flat_map(|tree| flatten(tree, path.clone())).collect()
        }
    }
}

#[test]
fn circle_is_found_through_a_re_export() {
    let modules = Modules::parse([
        ("part/mod.rs", "pub use one::One;"),
        ("part/one.rs", "use std::fmt; use super::{leaf::Leaf, two::Two};"),
        ("part/two.rs", "use crate::part::One;"),
        ("part/leaf.rs", ""),
    ]);
    assert_eq!(Vec::from_iter(modules.circles()), [["part/one", "part/two"]]);
}

#[test]
fn only_a_few_files_import_each_other_in_a_circle() {
    let mut circles = Modules::of_node().circles();
    assert!(!circles.is_empty(), "the imports were not read");
    circles.retain(|circle| circle.len() > MAX_CIRCLE);
    assert!(circles.is_empty(), "move what these files share into a file below them: {circles:#?}");
}

#[test]
fn folders_import_only_earlier_ones_of_their_part() {
    let modules = Modules::of_node();
    for (part, order) in READING_ORDERS {
        let step = |module: &ItemPath| {
            let folder = module.get(1).filter(|_| module[0] == part)?;
            Some(order.split(' ').position(|known| known == folder).expect("a known folder"))
        };
        for (module, imports) in modules.0.iter().filter(|(module, _)| step(module).is_some()) {
            for used in imports.values().filter_map(|import| modules.defining(&import.path)) {
                assert!(step(used) <= step(module), "{module:?} imports {used:?}");
            }
        }
    }
}
