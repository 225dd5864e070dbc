//! Generates the C side of the structs, enums and constants that Rust shares with the engine and its glue.
//!
//! vendor/glue/cbindgen.toml gives their C names. cbindgen itself cannot define them, because it knows no modules and skips private
//! items.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use syn::{Attribute, BinOp, Expr, GenericArgument, Item, ItemEnum, ItemStruct, Lit, PathArguments, Type};

use crate::Result;
use crate::sources::{SETTINGS, config_for, files_in};

/// The name of a file's module is its path below the first of these folders that contains it.
const MODULE_ROOTS: [&str; 4] = ["crates/bridge/src", "crates/core/src", "src/engine", "src"];

/// The types of the public ABI and of the host's SQLite never reach the glue.
const PUBLIC_ABI: &str = "src/ffi";

pub(crate) const TYPES: &str = "vendor/glue/rust_types.h";
pub(crate) const CHECKS: &str = "vendor/glue/rust_layouts.c";

/// A Rust file, and the C names that apply in it.
struct Module {
    path: PathBuf,
    items: Vec<Item>,
    names: HashMap<String, String>,
}

struct Definition {
    text: String,
    field_types: Vec<String>,
}

#[derive(Default)]
pub(crate) struct SharedTypes {
    definitions: BTreeMap<String, Definition>,
    /// Assertions about the structs and constants that C defines.
    checks: Vec<String>,
}

impl SharedTypes {
    pub(crate) fn read() -> Result<Self> {
        let config = cbindgen::Config::from_file(SETTINGS)?;
        refuse_handwritten_types(&config)?;
        let (mut shared, mut found) = (Self::default(), Vec::new());
        for path in files_in("crates", &["rs"])?
            .into_iter()
            .chain(files_in("src", &["rs"])?)
        {
            let module = MODULE_ROOTS.iter().find_map(|root| path.strip_prefix(root).ok());
            let names = config_for(module.unwrap_or(&path), &config)?.export.rename;
            let source = fs::read_to_string(&path)?;
            // Parsing every file would take several seconds.
            let mut constants = source.split("const ").filter_map(|rest| rest.split_once(':'));
            let is_relevant = source.contains("#[repr(C") || constants.any(|(name, _)| names.contains_key(name));
            if !is_relevant || path.starts_with(PUBLIC_ABI) {
                continue;
            }
            let items = syn::parse_file(&source)
                .map_err(|error| format!("{}: {error}", path.display()))?
                .items;
            let module = Module { path, items, names };
            for item in &module.items {
                let added = shared.add(&module, item);
                found.extend(added.map_err(|error| format!("{}: {error}", module.path.display()))?);
            }
        }
        // A constant that was renamed in Rust would silently lose its assertion.
        match (config.export.rename.iter()).find(|(_, c)| c.starts_with("== ") && !found.contains(c)) {
            Some((rust, _)) => Err(format!("{SETTINGS} names the constant {rust}, which does not exist").into()),
            None => Ok(shared),
        }
    }

    /// Returns the item's C name if the item is shared.
    fn add(&mut self, module: &Module, item: &Item) -> Result<Option<String>> {
        let rust = match item {
            Item::Struct(it) if has_c_layout(&it.attrs)? => &it.ident,
            Item::Enum(it) if has_c_layout(&it.attrs)? => &it.ident,
            Item::Const(it) if module.names.contains_key(&it.ident.to_string()) => &it.ident,
            _ => return Ok(None),
        };
        let name = module.c_name(&rust.to_string())?;
        let mut text = format!("\n/* {rust} in {} */\n", module.path.display());
        let mut field_types = Vec::new();
        let is_defined_in_c = name.starts_with("== ") || !name.to_lowercase().contains("glue_");
        match item {
            _ if name == "unshared" => return Ok(None),
            Item::Struct(it) if is_defined_in_c => text += &module.layout_check(name, it, self.checks.len())?,
            Item::Struct(it) => {
                let fields = module.fields(name, it)?;
                text += &struct_definition(name, &fields);
                field_types.extend(fields.into_iter().map(|field| field.c_type));
            }
            Item::Enum(it) => text += &module.enum_definition(name, it)?,
            Item::Const(it) => match name.strip_prefix("== ") {
                Some(name) => writeln!(text, "SAME({name}, {});", module.evaluate(&it.expr)?)?,
                None => writeln!(text, "enum {{ {name} = {} }};", module.evaluate(&it.expr)?)?,
            },
            _ => {}
        }
        if is_defined_in_c {
            self.checks.push(text);
        } else if (self
            .definitions
            .insert(name.to_owned(), Definition { text, field_types }))
        .is_some()
        {
            return Err(format!("{rust} is the second Rust item with the C name {name}").into());
        }
        Ok(Some(name.to_owned()))
    }

    pub(crate) fn defines(&self, name: &str) -> bool {
        self.definitions.contains_key(name)
    }

    pub(crate) fn header(&self) -> String {
        let mut order = Vec::new();
        for name in self.definitions.keys() {
            self.append_after_fields(name, &mut order);
        }
        format!(
            "/* The types and constants that Rust defines. Their sources document them. Generated by `make header`; do not edit. */
#ifndef DQLITEPY_RUST_TYPES_H
#define DQLITEPY_RUST_TYPES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include \"raft.h\"
{}
#endif
",
            order.concat()
        )
    }

    fn append_after_fields<'a>(&'a self, name: &str, order: &mut Vec<&'a str>) {
        if let Some(definition) = self.definitions.get(name)
            && !order.contains(&definition.text.as_str())
        {
            for field_type in &definition.field_types {
                self.append_after_fields(field_type, order);
            }
            order.push(&definition.text);
        }
    }

    pub(crate) fn checks(&self) -> String {
        format!(
            "/* Stops the build if Rust's copy of a struct or constant of C differs from it. Generated by `make header`; do not edit. */
#include \"glue/node/node.h\"
#include \"vfs.h\"

#define SAME(c, rust) _Static_assert((c) == (rust), #c \" differs in Rust\")
#define SAME_FIELD(c, rust, field) \\
\tSAME(offsetof(c, field), offsetof(rust, field)); \\
\tSAME(sizeof(((c *)0)->field), sizeof(((rust *)0)->field))
{}",
            self.checks.concat()
        )
    }
}

struct Field {
    c_type: String,
    name: String,
    /// `[N]` for an array, or else empty.
    length: String,
}

impl Module {
    fn c_name(&self, rust: &str) -> Result<&str> {
        let name = self.names.get(rust);
        Ok(name.ok_or_else(|| format!("{rust} has no C name. What to do: add it to {SETTINGS}"))?)
    }

    /// Looks up the setting `TAG.member`.
    fn member_name(&self, owner: &str, member: &str) -> Option<String> {
        let (_, tag) = owner.split_once(' ')?;
        self.names.get(&format!("{tag}.{member}")).cloned()
    }

    fn fields(&self, owner: &str, item: &ItemStruct) -> Result<Vec<Field>> {
        let mut fields = Vec::new();
        for field in &item.fields {
            refuse_conditions(&field.attrs)?;
            let rust = field
                .ident
                .as_ref()
                .ok_or("a shared struct needs named fields")?
                .to_string();
            let (element, length) = match &field.ty {
                Type::Array(array) => (&*array.elem, format!("[{}]", self.evaluate(&array.len)?)),
                other => (other, String::new()),
            };
            let c_type = self
                .c_type(element)
                .map_err(|error| format!("{}.{rust}: {error}", item.ident))?;
            let name = self.member_name(owner, &rust).unwrap_or(rust);
            fields.push(Field { c_type, name, length });
        }
        Ok(fields)
    }

    fn c_type(&self, rust: &Type) -> Result<String> {
        if let Type::Ptr(pointer) = rust {
            let qualifier = if pointer.const_token.is_some() { "const " } else { "" };
            return Ok(format!("{qualifier}{}", self.pointer_to(&pointer.elem)?));
        }
        let pointer = argument_of("Option", rust).unwrap_or(rust);
        if let Some(target) = argument_of("NonNull", pointer).or_else(|| argument_of("Box", pointer)) {
            return self.pointer_to(target);
        }
        let name = match rust {
            Type::Path(it) => it.path.get_ident().map(ToString::to_string),
            _ => None,
        };
        let name = name.ok_or("the generator knows no C form of this type")?;
        Ok(match name.as_str() {
            "u8" | "u16" | "u32" | "u64" => format!("uint{}_t", &name[1..]),
            "i8" | "i16" | "i32" | "i64" => format!("int{}_t", &name[1..]),
            "bool" | "c_char" | "c_int" | "c_void" => name.trim_start_matches("c_").to_owned(),
            "usize" => "size_t".to_owned(),
            other => self.c_name(other)?.to_owned(),
        })
    }

    /// C passes bytes as `void *`.
    fn pointer_to(&self, target: &Type) -> Result<String> {
        Ok(format!("{} *", self.c_type(target)?.replace("uint8_t", "void")))
    }

    fn enum_definition(&self, name: &str, item: &ItemEnum) -> Result<String> {
        let prefix = self.member_name(name, "*").unwrap_or_else(|| "GLUE".to_owned());
        let mut text = format!("{name} {{\n");
        for variant in &item.variants {
            refuse_conditions(&variant.attrs)?;
            let rust = variant.ident.to_string();
            if !variant.fields.is_empty() {
                return Err(format!("{rust} has fields, which an enum of C cannot hold").into());
            }
            let usual = || prefix.clone() + &as_suffix(&rust);
            write!(text, "\t{}", self.member_name(name, &rust).unwrap_or_else(usual))?;
            if let Some((_, value)) = &variant.discriminant {
                write!(text, " = {}", self.evaluate(value)?)?;
            }
            text += ",\n";
        }
        Ok(text + "};\n")
    }

    fn layout_check(&self, name: &str, item: &ItemStruct, serial: usize) -> Result<String> {
        let (copy, fields) = (format!("struct copy_{serial}"), self.fields(name, item)?);
        let mut text = struct_definition(&copy, &fields);
        writeln!(text, "SAME(sizeof({name}), sizeof({copy}));")?;
        for field in fields {
            writeln!(text, "SAME_FIELD({name}, {copy}, {});", field.name)?;
        }
        Ok(text)
    }

    fn evaluate(&self, expression: &Expr) -> Result<u64> {
        const UNSUPPORTED: &str = "a shared value may use only numbers, constants of its file, + and *";
        match expression {
            Expr::Lit(syn::ExprLit { lit: Lit::Int(it), .. }) => Ok(it.base10_parse()?),
            Expr::Binary(it) => match it.op {
                BinOp::Add(_) => Ok(self.evaluate(&it.left)? + self.evaluate(&it.right)?),
                BinOp::Mul(_) => Ok(self.evaluate(&it.left)? * self.evaluate(&it.right)?),
                _ => Err(UNSUPPORTED.into()),
            },
            Expr::Path(name) => {
                let value = self.items.iter().find_map(|item| match item {
                    Item::Const(it) if name.path.is_ident(&it.ident) => Some(&it.expr),
                    _ => None,
                });
                self.evaluate(value.ok_or(UNSUPPORTED)?)
            }
            _ => Err(UNSUPPORTED.into()),
        }
    }
}

fn struct_definition(name: &str, fields: &[Field]) -> String {
    let line = |Field { c_type, name, length }: &Field| format!("\t{c_type} {name}{length};\n").replace("* ", "*");
    format!("{name} {{\n{}}};\n", fields.iter().map(line).collect::<String>())
}

/// Turns `NoMemory` into `_NO_MEMORY`.
fn as_suffix(variant: &str) -> String {
    let spell = |letter: char| [letter.is_uppercase().then_some('_'), Some(letter.to_ascii_uppercase())];
    variant.chars().flat_map(spell).flatten().collect()
}

/// Returns `T` if the type is `wrapper<T>`.
fn argument_of<'a>(wrapper: &str, rust: &'a Type) -> Option<&'a Type> {
    let Type::Path(it) = rust else { return None };
    let last = it.path.segments.last().filter(|last| last.ident == wrapper)?;
    if let PathArguments::AngleBracketed(list) = &last.arguments
        && let GenericArgument::Type(argument) = list.args.first()?
    {
        return Some(argument);
    }
    None
}

fn has_c_layout(attributes: &[Attribute]) -> Result<bool> {
    let mut layouts = Vec::new();
    for attribute in attributes.iter().filter(|it| it.path().is_ident("repr")) {
        layouts.push(attribute.meta.require_list()?.tokens.to_string());
    }
    match layouts.join(", ").as_str() {
        "C" => Ok(true),
        other if other.contains('C') => Err(format!("the generator knows no C form of repr({other})").into()),
        _ => Ok(false),
    }
}

fn refuse_conditions(attributes: &[Attribute]) -> Result<()> {
    if attributes.iter().any(|it| it.path().is_ident("cfg")) {
        return Err("the members of a shared type cannot depend on `cfg`".into());
    }
    Ok(())
}

/// The C compiler would accept a handwritten definition if the Rust type lacks `repr(C)`, because none is generated then.
fn refuse_handwritten_types(config: &cbindgen::Config) -> Result<()> {
    for file in files_in("vendor/glue", &["c", "h"])? {
        let source = fs::read_to_string(&file)?;
        let heads: Vec<_> = source.split('{').map(str::trim_end).collect();
        let mut types = config.export.rename.values().filter(|name| name.contains(" glue_"));
        if file != Path::new(TYPES)
            && let Some(name) = types.find(|name| heads.iter().any(|head| head.ends_with(*name)))
        {
            let advice = "What to do: delete that definition, give the Rust type repr(C), and run make header";
            return Err(format!("{} defines {name}, which is a Rust type. {advice}", file.display()).into());
        }
    }
    Ok(())
}
