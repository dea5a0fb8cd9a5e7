//! The other decoders, and which values each of them can distinguish.

use crate::tree::Tree;

/// Another decoder.
pub(super) struct Peer {
    pub(super) name: &'static str,
    /// It supports every type of RESP3.
    pub(super) complete: bool,
    read: fn(&[u8]) -> Said,
    /// Changes one node of a tree into what this decoder returns for it. Its children are already changed.
    blur: fn(Tree) -> Tree,
}

/// The result for the first frame of the input.
#[derive(Debug)]
pub(super) enum Said {
    /// The input is not RESP. For resp-rs, it may also be incomplete.
    Refused,
    /// Nothing to compare: a decoder other than resp-rs needs more input, or a decoder returned a piece of a streamed type.
    Unclear,
    /// A whole frame. The length is `None` if the decoder does not report it.
    Value { tree: Tree, length: Option<usize> },
}

pub(super) const PEERS: [Peer; 3] = [
    Peer {
        name: "resp-rs",
        complete: true,
        read: resp_rs::read,
        blur: |tree| tree,
    },
    Peer {
        name: "redis-protocol",
        complete: false,
        read: redis_protocol::read,
        blur: redis_protocol::blur,
    },
    Peer {
        name: "redis-rs",
        complete: false,
        read: redis_rs::read,
        blur: redis_rs::blur,
    },
];

impl Peer {
    pub(super) fn read(&self, input: &[u8]) -> Said {
        (self.read)(input)
    }

    /// A tree as this decoder would return it, printed, because `nan` is not equal to itself.
    pub(super) fn sees(&self, tree: &Tree) -> String {
        format!("{:?}", rewrite(tree.clone(), self.blur))
    }
}

fn rewrite(tree: Tree, blur: fn(Tree) -> Tree) -> Tree {
    let all = |trees: Vec<Tree>| trees.into_iter().map(|it| rewrite(it, blur)).collect();
    let pairs = |pairs: Vec<(Tree, Tree)>| {
        pairs
            .into_iter()
            .map(|(key, value)| (rewrite(key, blur), rewrite(value, blur)))
            .collect()
    };
    blur(match tree {
        Tree::Array(trees) => Tree::Array(all(trees)),
        Tree::Map(entries) => Tree::Map(pairs(entries)),
        Tree::Push(trees) => Tree::Push(all(trees)),
        Tree::Set(trees) => Tree::Set(all(trees)),
        leaf => leaf,
    })
}

/// All trees, or `None` if one element is not a value.
fn all<T>(items: impl IntoIterator<Item = T>, tree: fn(T) -> Option<Tree>) -> Option<Vec<Tree>> {
    items.into_iter().map(tree).collect()
}

/// All pairs of trees, or `None` if one element is not a value.
fn pairs<T>(
    items: impl IntoIterator<Item = (T, T)>,
    tree: fn(T) -> Option<Tree>,
) -> Option<Vec<(Tree, Tree)>> {
    items
        .into_iter()
        .map(|(key, value)| Some((tree(key)?, tree(value)?)))
        .collect()
}

mod redis_protocol {
    //! redis-protocol: reads most of RESP3, uses hash tables for maps and sets, and recurses without a limit.

    use redis_protocol::resp3::decode::complete::decode;
    use redis_protocol::resp3::types::{OwnedFrame, VerbatimStringFormat};

    use super::{Said, all, pairs};
    use crate::tree::Tree;

    /// The deepest nesting for this decoder. It overflows a stack of 2 MiB at a depth of 1,221.
    const DEEPEST: usize = 100;

    pub(super) fn read(input: &[u8]) -> Said {
        let openings = input.iter().filter(|byte| b"*~>%|".contains(byte)).count();
        if openings > DEEPEST {
            return Said::Unclear;
        }
        match decode(input) {
            Ok(Some((frame, length))) => match tree(frame) {
                Some(tree) => Said::Value {
                    tree,
                    length: Some(length),
                },
                None => Said::Unclear,
            },
            Ok(None) => Said::Unclear,
            Err(_) => Said::Refused,
        }
    }

    /// Maps and sets have no order.
    pub(super) fn blur(tree: Tree) -> Tree {
        match tree {
            Tree::Map(mut pairs) => {
                pairs.sort_by_cached_key(|pair| format!("{pair:?}"));
                Tree::Map(pairs)
            }
            Tree::Set(mut trees) => {
                trees.sort_by_cached_key(|tree| format!("{tree:?}"));
                Tree::Set(trees)
            }
            other => other,
        }
    }

    fn tree(frame: OwnedFrame) -> Option<Tree> {
        Some(match frame {
            OwnedFrame::Array { data, .. } => Tree::Array(all(data, tree)?),
            OwnedFrame::BigNumber { data, .. } => Tree::BigNumber(data),
            OwnedFrame::BlobError { data, .. } => Tree::BulkError(data),
            OwnedFrame::BlobString { data, .. } => Tree::Bulk(data),
            OwnedFrame::Boolean { data, .. } => Tree::Boolean(data),
            OwnedFrame::Double { data, .. } => Tree::Double(data),
            OwnedFrame::Map { data, .. } => Tree::Map(pairs(data, tree)?),
            OwnedFrame::Null => Tree::Null,
            OwnedFrame::Number { data, .. } => Tree::Integer(data),
            OwnedFrame::Push { data, .. } => Tree::Push(all(data, tree)?),
            OwnedFrame::Set { data, .. } => Tree::Set(all(data, tree)?),
            OwnedFrame::SimpleError { data, .. } => Tree::Error(data.into_bytes()),
            OwnedFrame::SimpleString { data, .. } => Tree::Simple(data),
            OwnedFrame::VerbatimString { data, format, .. } => {
                let format = match format {
                    VerbatimStringFormat::Markdown => *b"mkd",
                    VerbatimStringFormat::Text => *b"txt",
                };
                Tree::Verbatim(format, data)
            }
            // commands of clients, and pieces of streamed types
            OwnedFrame::ChunkedString(_) | OwnedFrame::Hello { .. } => return None,
        })
    }
}

mod redis_rs {
    //! redis-rs: the most common client. It is lenient, and drops details.

    use redis::{ErrorKind, Value, VerbatimFormat, parse_redis_value};

    use super::{Said, all, pairs};
    use crate::tree::Tree;

    pub(super) fn read(input: &[u8]) -> Said {
        match parse_redis_value(input) {
            Ok(value) => match tree(value) {
                Some(tree) => Said::Value { tree, length: None },
                None => Said::Unclear,
            },
            Err(error) if error.kind() == ErrorKind::Parse => Said::Refused,
            // the input ends too early
            Err(_) => Said::Unclear,
        }
    }

    /// It has one kind of error. Texts of errors and verbatim strings are UTF-8, and the format ends at the first colon. The
    /// first element of a push is a string with its kind.
    pub(super) fn blur(tree: Tree) -> Tree {
        let utf8 = |text: &[u8]| String::from_utf8_lossy(text).into_owned().into_bytes();
        match tree {
            Tree::BulkError(text) | Tree::Error(text) => Tree::Error(utf8(&text)),
            Tree::Push(mut trees) => {
                match trees.first_mut() {
                    Some(first) => {
                        if let Tree::Simple(kind) = first {
                            *first = Tree::Bulk(core::mem::take(kind));
                        }
                    }
                    None => trees.push(Tree::Bulk(Vec::new())),
                }
                Tree::Push(trees)
            }
            Tree::Verbatim(format, text) => Tree::Bulk(utf8(&[&format, &b":"[..], &text].concat())),
            other => other,
        }
    }

    fn tree(value: Value) -> Option<Tree> {
        Some(match value {
            Value::Array(values) => Tree::Array(all(values, tree)?),
            Value::Attribute { data, .. } => tree(*data)?,
            Value::BigNumber(digits) => Tree::BigNumber(digits),
            Value::Boolean(truth) => Tree::Boolean(truth),
            Value::BulkString(text) => Tree::Bulk(text),
            Value::Double(number) => Tree::Double(number),
            Value::Int(number) => Tree::Integer(number),
            Value::Map(entries) => Tree::Map(pairs(entries, tree)?),
            Value::Nil => Tree::Null,
            Value::Okay => Tree::Simple(b"OK".to_vec()),
            Value::Push { kind, data } => {
                let mut trees = vec![Tree::Bulk(kind.to_string().into_bytes())];
                trees.extend(all(data, tree)?);
                Tree::Push(trees)
            }
            Value::ServerError(error) => {
                let mut text = error.code().to_owned();
                if let Some(details) = error.details() {
                    text.push(' ');
                    text.push_str(details);
                }
                Tree::Error(text.into_bytes())
            }
            Value::Set(values) => Tree::Set(all(values, tree)?),
            Value::SimpleString(text) => Tree::Simple(text.into_bytes()),
            Value::VerbatimString { format, text } => {
                let format = match format {
                    VerbatimFormat::Markdown => "mkd".to_owned(),
                    VerbatimFormat::Text => "txt".to_owned(),
                    VerbatimFormat::Unknown(format) => format,
                    _ => return None,
                };
                Tree::Bulk(format!("{format}:{text}").into_bytes())
            }
            _ => return None,
        })
    }
}

mod resp_rs {
    //! resp-rs: complete and strict, except for streamed types, which it returns in pieces.

    use bytes::Bytes;
    use resp_rs::resp3::{Frame, parse_frame};

    use super::{Said, all, pairs};
    use crate::tree::Tree;

    pub(super) fn read(input: &[u8]) -> Said {
        let mut rest = Bytes::copy_from_slice(input);
        loop {
            match parse_frame(rest) {
                // it returns attributes before a reply as a separate frame
                Ok((Frame::Attribute(_), behind)) => rest = behind,
                Ok((frame, behind)) => {
                    return match tree(frame) {
                        Some(tree) => Said::Value {
                            tree,
                            length: Some(input.len() - behind.len()),
                        },
                        None => Said::Unclear,
                    };
                }
                // this includes "incomplete": our decoder must not find a whole frame there
                Err(_) => return Said::Refused,
            }
        }
    }

    fn tree(frame: Frame) -> Option<Tree> {
        Some(match frame {
            Frame::Array(Some(frames)) => Tree::Array(all(frames, tree)?),
            Frame::Array(None) | Frame::BulkString(None) | Frame::Null => Tree::Null,
            Frame::BigNumber(digits) => Tree::BigNumber(digits.to_vec()),
            Frame::BlobError(text) => Tree::BulkError(text.to_vec()),
            Frame::Boolean(truth) => Tree::Boolean(truth),
            Frame::BulkString(Some(text)) => Tree::Bulk(text.to_vec()),
            Frame::Double(number) => Tree::Double(number),
            Frame::Error(text) => Tree::Error(text.to_vec()),
            Frame::Integer(number) => Tree::Integer(number),
            Frame::Map(entries) => Tree::Map(pairs(entries, tree)?),
            Frame::Push(frames) => Tree::Push(all(frames, tree)?),
            Frame::Set(frames) => Tree::Set(all(frames, tree)?),
            Frame::SimpleString(text) => Tree::Simple(text.to_vec()),
            Frame::SpecialFloat(text) => {
                Tree::Double(str::from_utf8(&text).ok()?.parse::<f64>().ok()?)
            }
            Frame::VerbatimString { payload } => {
                let (format, text) = payload.split_at_checked(3)?;
                Tree::Verbatim(format.try_into().ok()?, text.get(1..)?.to_vec())
            }
            // attributes at wrong places, and pieces of streamed types
            _ => return None,
        })
    }
}
