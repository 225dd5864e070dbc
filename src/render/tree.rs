//! Builds small JSON documents from a tree of values.

use super::json::string;
use super::number::whole;
use super::text::Text;

pub(crate) enum Tree {
    Null,
    Flag(bool),
    Number(u64),
    Text(String),
    List(Vec<Self>),
    Object(Vec<(&'static str, Self)>),
}

impl Tree {
    pub(crate) fn text(text: &str) -> Self {
        Self::Text(text.to_owned())
    }

    pub(crate) fn list<T>(items: impl IntoIterator<Item = T>, tree: impl FnMut(T) -> Self) -> Self {
        Self::List(items.into_iter().map(tree).collect())
    }

    /// Serializes the tree as UTF-8 JSON.
    pub(crate) fn into_json(self) -> Vec<u8> {
        let mut out = Text::default();
        self.write(&mut out);
        out.into_vec()
    }

    fn write(&self, out: &mut Text) {
        match self {
            Self::Null => out.put(b"null"),
            Self::Flag(true) => out.put(b"true"),
            Self::Flag(false) => out.put(b"false"),
            Self::Number(number) => whole(out, *number),
            Self::Text(text) => string(out, text.as_bytes()),
            Self::List(items) => {
                out.push(b'[');
                for (n, item) in items.iter().enumerate() {
                    out.put(if n > 0 { b", " } else { b"" });
                    item.write(out);
                }
                out.push(b']');
            }
            Self::Object(members) => {
                out.push(b'{');
                for (n, (name, value)) in members.iter().enumerate() {
                    out.put(if n > 0 { b", " } else { b"" });
                    string(out, name.as_bytes());
                    out.put(b": ");
                    value.write(out);
                }
                out.push(b'}');
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_is_json() {
        let tree = Tree::Object(vec![
            ("a\"b", Tree::text("x\ny")),
            (
                "list",
                Tree::List(vec![Tree::Number(u64::MAX), Tree::Null, Tree::Flag(true)]),
            ),
            ("empty", Tree::Object(Vec::new())),
        ]);
        let json = String::from_utf8(tree.into_json()).unwrap();
        assert_eq!(
            json,
            r#"{"a\"b": "x\ny", "list": [18446744073709551615, null, true], "empty": {}}"#
        );
        serde_json::from_str::<serde_json::Value>(&json).unwrap();
    }
}
