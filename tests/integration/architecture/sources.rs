//! Parses a crate's source files and resolves the paths in them to the modules that define them.
//!
//! Code under `#[cfg(test)]` or in a `tests` module is left out. Paths are collected from `use`
//! declarations, types, expressions, patterns and the tokens of macro bodies. Method calls and
//! type aliases are not followed, because that would need type information.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, Item, UseTree, Visibility};

/// The segments of a path. A resolved path starts at the crate root, or at [`EXTERNAL`].
pub type Segments = Vec<String>;

/// First segment of a resolved path into another crate.
pub const EXTERNAL: &str = "extern";

/// Source text by file name, relative to the crate's source folder.
pub type Files = BTreeMap<String, String>;

/// Reads all Rust files below `root`.
pub fn read(root: &Path) -> Files {
    let mut files = Files::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("a source folder") {
            let path = entry.expect("a folder entry").path();
            if path.is_dir() && !path.ends_with("target") && !path.ends_with("node_modules") {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(root).expect("a file below the root");
                let text = std::fs::read_to_string(&path).expect("a source file");
                files.insert(name.display().to_string(), text);
            }
        }
    }
    files
}

/// Returns the module path of a file: `a/b.rs` and `a/b/mod.rs` are both `a::b`.
pub fn module_of(file: &str) -> Segments {
    let parts = file.trim_end_matches(".rs").split('/');
    let mut module: Segments = parts.map(str::to_owned).collect();
    module.pop_if(|last| ["mod", "lib", "main"].contains(&last.as_str()));
    module
}

/// A path that a file mentions.
pub struct Import {
    /// Module of the file that contains the path.
    pub from: Segments,
    /// The path with all re-exports followed.
    pub path: Segments,
    /// Module of the file that defines the item; `None` for an item of another crate.
    pub to: Option<Segments>,
    /// Whether the path is the target of a `pub use`.
    pub reexport: bool,
}

/// The non-test code of one crate.
#[derive(Default)]
pub struct Sources {
    /// Modules that are files.
    pub modules: BTreeSet<Segments>,
    /// Pairs of a file's module and the name of a field that the file accesses.
    pub fields: BTreeSet<(Segments, String)>,
    /// Pairs of a module and a field that it declares as visible beyond its parent module.
    pub open_fields: BTreeSet<(Segments, String)>,
    test_modules: Vec<Segments>,
    inline_modules: BTreeSet<Segments>,
    /// Targets of `use` declarations, by module and bound name.
    bindings: BTreeMap<(Segments, String), Segments>,
    /// Unresolved paths, each with its module and whether it is re-exported.
    mentions: BTreeSet<(Segments, Segments, bool)>,
    /// The module that the visitor is in.
    current: Segments,
}

impl Sources {
    /// Parses the files of a crate.
    ///
    /// # Panics
    ///
    /// Panics if a file is not valid Rust.
    pub fn parse(files: &Files) -> Sources {
        let mut sources = Sources::default();
        // A parent comes first, because its declaration marks a child as test code.
        let mut files: Vec<_> = files.iter().collect();
        files.sort_by_key(|(name, _)| module_of(name));
        for (name, text) in files {
            let module = module_of(name);
            let is_test = module.iter().any(|name| name == "tests")
                || (sources.test_modules.iter()).any(|test| module.starts_with(test));
            if !is_test {
                let file = syn::parse_file(text).unwrap_or_else(|error| panic!("{name}: {error}"));
                sources.modules.insert(module.clone());
                sources.current = module;
                sources.visit_file(&file);
            }
        }
        sources
    }

    /// Returns every path of the crate, resolved.
    pub fn imports(&self) -> Vec<Import> {
        let resolve = |(module, written, reexport): &(Segments, Segments, bool)| {
            let path = self.resolve(module, written);
            // A lone name that matches a module is a local variable or function.
            if written.len() == 1 && self.modules.contains(&path) {
                return None;
            }
            let is_external = path.first().is_some_and(|first| first == EXTERNAL);
            Some(Import {
                from: self.file_of(module),
                to: (!is_external).then(|| self.file_of(&path)),
                path,
                reexport: *reexport,
            })
        };
        self.mentions.iter().filter_map(resolve).collect()
    }

    /// Returns the longest prefix of `path` that is the module of a file.
    fn file_of(&self, path: &[String]) -> Segments {
        let mut prefixes = (0..=path.len()).rev().map(|end| &path[..end]);
        let file = prefixes.find(|prefix| self.modules.contains(*prefix));
        file.unwrap_or_default().to_vec()
    }

    fn resolve(&self, module: &[String], written: &[String]) -> Segments {
        let mut path = module.to_vec();
        for (at, name) in written.iter().enumerate() {
            match name.as_str() {
                "crate" => path.clear(),
                "self" => {}
                "super" => drop(path.pop()),
                _ => {
                    let child = [&path, std::slice::from_ref(name)].concat();
                    let bound = self.bindings.get(&(path.clone(), name.clone()));
                    path = match bound {
                        _ if self.modules.contains(&child) => child,
                        _ if self.inline_modules.contains(&child) => child,
                        Some(target) if target[0] != *name => self.resolve(&path, target),
                        _ if at == 0 => vec![EXTERNAL.to_owned(), name.clone()],
                        _ => child,
                    };
                }
            }
        }
        path
    }

    fn mention(&mut self, path: Segments, reexport: bool) {
        self.mentions.insert((self.current.clone(), path, reexport));
    }

    fn access(&mut self, field: String) {
        self.fields.insert((self.file_of(&self.current), field));
    }

    fn use_tree(&mut self, tree: &UseTree, mut path: Segments, reexport: bool) {
        let (name, alias) = match tree {
            UseTree::Path(inner) => {
                path.push(inner.ident.to_string());
                return self.use_tree(&inner.tree, path, reexport);
            }
            UseTree::Group(group) => {
                for item in &group.items {
                    self.use_tree(item, path.clone(), reexport);
                }
                return;
            }
            // Names are not followed through a glob, so a glob always counts as an import.
            UseTree::Glob(_) => return self.mention([path, vec!["*".into()]].concat(), false),
            UseTree::Name(name) => (&name.ident, None),
            UseTree::Rename(rename) => (&rename.ident, Some(rename.rename.to_string())),
        };
        if name != "self" {
            path.push(name.to_string());
        }
        let bound = alias.or_else(|| path.last().cloned()).expect("a name");
        self.bindings
            .insert((self.current.clone(), bound), path.clone());
        self.mention(path, reexport);
    }

    /// Collects `a::b` and `.field` from tokens that cannot be parsed, such as a macro body.
    fn scan(&mut self, tokens: TokenStream) {
        let mut path = Segments::new();
        let mut punctuation = String::new();
        for token in tokens {
            if let TokenTree::Punct(punct) = &token {
                punctuation.push(punct.as_char());
                continue;
            }
            let continues = punctuation == "::" && matches!(token, TokenTree::Ident(_));
            if !continues && !path.is_empty() {
                self.mention(std::mem::take(&mut path), false);
            }
            match token {
                TokenTree::Ident(name) if punctuation == "." => self.access(name.to_string()),
                TokenTree::Ident(name) => path.push(name.to_string()),
                TokenTree::Group(group) => self.scan(group.stream()),
                TokenTree::Literal(_) | TokenTree::Punct(_) => {}
            }
            punctuation.clear();
        }
        if !path.is_empty() {
            self.mention(path, false);
        }
    }
}

fn is_test_only(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|each| each.path().is_ident("cfg"));
    conditions.any(|cfg| {
        cfg.parse_args::<syn::Ident>()
            .is_ok_and(|name| name == "test")
    })
}

impl Visit<'_> for Sources {
    fn visit_item(&mut self, item: &Item) {
        let attributes = match item {
            Item::Const(item) => &item.attrs[..],
            Item::Fn(item) => &item.attrs,
            Item::Impl(item) => &item.attrs,
            Item::Struct(item) => &item.attrs,
            Item::Use(item) => &item.attrs,
            _ => &[],
        };
        if !is_test_only(attributes) {
            visit::visit_item(self, item);
        }
    }

    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        if !is_test_only(&function.attrs) {
            visit::visit_impl_item_fn(self, function);
        }
    }

    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        self.current.push(module.ident.to_string());
        if is_test_only(&module.attrs) {
            self.test_modules.push(self.current.clone());
        } else if module.content.is_some() {
            self.inline_modules.insert(self.current.clone());
            visit::visit_item_mod(self, module);
        }
        self.current.pop();
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        let reexport = !matches!(item.vis, Visibility::Inherited);
        self.use_tree(&item.tree, Segments::new(), reexport);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let segments = path.segments.iter().map(|each| each.ident.to_string());
        self.mention(segments.collect(), false);
        visit::visit_path(self, path);
    }

    fn visit_field(&mut self, field: &syn::Field) {
        let is_open = match &field.vis {
            Visibility::Public(_) => true,
            Visibility::Restricted(scope) => !scope.path.is_ident("super"),
            Visibility::Inherited => false,
        };
        if is_open {
            let name = field.ident.as_ref().map_or("0".into(), ToString::to_string);
            self.open_fields.insert((self.current.clone(), name));
        }
        visit::visit_field(self, field);
    }

    fn visit_member(&mut self, member: &syn::Member) {
        if let syn::Member::Named(name) = member {
            self.access(name.to_string());
        }
    }

    fn visit_token_stream(&mut self, tokens: &TokenStream) {
        self.scan(tokens.clone());
    }

    /// `pub(in path)` is not an import.
    fn visit_visibility(&mut self, _: &Visibility) {}
}
