//! Records seeds for the fuzz targets: the scenes of `scenes.txt`, each with the bytes that its target reads first.

use std::collections::{BTreeSet, HashSet};
use std::path::Path;

use quorlock_core::server::script::{self, Script};
use quorlock_resp::{Frame, Value};
use quorlock_tests::servers::{Make, Options, Server};

use crate::{PROTOCOLS, Tape, root, scrub, write};

/// `decode` first reads whether the limits are small.
const DECODE: &[u8] = &[0];

/// `chunks` also reads four lengths of pieces: 5, 48, 12 and 1 bytes.
const CHUNKS: &[u8] = &[0, 4, 0x82, 11, 0];

/// `node` reads whether there is a password, the kind of the first step (bytes), its connection, and the length of its pieces.
const NODE: &[u8] = &[0, 0, 0, 0, 0, 0, 255];

/// The servers, and the names of their files.
const MAKES: [(Make, &str); 2] = [(Make::Redis7, "redis7"), (Make::Valkey9, "valkey9")];

/// Records every scene on each server in both protocols, and replaces older recordings.
pub(crate) fn record() {
    let mut shapes = HashSet::new();
    for (make, name) in MAKES {
        let program = make.program().expect("installed by tests/run");
        for cluster in [false, true] {
            let server = start(&program, cluster);
            let hide = |bytes: &mut [u8]| scrub(bytes, &server, &program);
            for (scene, protocol) in conversations(cluster) {
                let tape = play(&server, &scene, protocol);
                let what = format!("resp{protocol}-{}", scene.name);
                keep(&tape, &format!("{name}-{what}"), hide, &mut shapes);
                keep_questions(&tape, &what);
            }
        }
    }
}

/// The scenes for single servers or for clusters, with the protocols of each.
fn conversations(cluster: bool) -> impl Iterator<Item = (Scene, &'static str)> {
    let there = move |(scene, protocol): &(Scene, &str)| {
        scene.cluster == cluster && (*protocol == "3" || !scene.resp3_only)
    };
    let all = PROTOCOLS
        .into_iter()
        .flat_map(|protocol| scenes().into_iter().map(move |scene| (scene, protocol)));
    all.filter(there)
}

fn start(program: &Path, cluster: bool) -> Server {
    let mut options = Options::new()
        .with_binary(program)
        .with_line("enable-debug-command yes");
    if cluster {
        options = options.with_line("cluster-enabled yes");
    }
    Server::start(&options)
}

fn play(server: &Server, scene: &Scene, protocol: &str) -> Tape {
    let mut other = Tape::start(server, "3");
    other.ask(&[vec!["FLUSHALL"]]);
    let mut tape = Tape::start(server, protocol);
    for step in &scene.steps {
        match step {
            Step::Ask(commands) => tape.ask(commands),
            Step::Other(command) => other.ask(core::slice::from_ref(command)),
        }
    }
    tape
}

/// Writes the received frames.
fn keep(tape: &Tape, name: &str, hide: impl Fn(&mut [u8]), shapes: &mut HashSet<String>) {
    let mut received = tape.received();
    hide(&mut received);
    seed("decode", name, &[DECODE, &received]);
    seed("chunks", name, &[CHUNKS, &received]);
    for (index, frame) in tape.frames.iter().enumerate() {
        if shapes.insert(shape(frame)) {
            let mut bytes = frame.bytes().to_vec();
            hide(&mut bytes);
            seed("differential", &format!("{name}-{index:02}"), &[&bytes]);
        }
    }
}

/// Writes the sent commands, which are the same for all servers.
fn keep_questions(tape: &Tape, name: &str) {
    seed("node", name, &[NODE, &tape.sent, &length(&tape.sent)]);
}

/// The length of the bytes as `node` reads it: after them, the most significant byte first, in as few bytes as possible.
fn length(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).expect("a scene with less than 64 KiB of requests");
    let [high, low] = length.to_be_bytes();
    if high == 0 {
        vec![low]
    } else {
        vec![high, low]
    }
}

/// Writes a file of `fuzz/seeds`.
fn seed(target: &str, name: &str, parts: &[&[u8]]) {
    let path = root().join("fuzz/seeds").join(target);
    write(&path.join(format!("recorded-{name}")), &parts.concat());
}

/// The structure of a frame without its contents. `differential` reads only one frame, so it gets one of each structure.
fn shape(frame: &Frame) -> String {
    let mut shape = String::new();
    if let Some(attributes) = frame.attributes() {
        shape.push('|');
        sketch(&Value::Map(attributes), &mut shape);
    }
    sketch(&frame.value(), &mut shape);
    shape
}

fn sketch(value: &Value<'_>, shape: &mut String) {
    let (kind, children) = match value {
        Value::Array(items) => ('*', Some(*items)),
        Value::BigNumber(_) => ('(', None),
        Value::Boolean(_) => ('#', None),
        Value::Bulk(_) => ('$', None),
        Value::BulkError(_) => ('!', None),
        Value::Double(_) => (',', None),
        Value::Error(_) => ('-', None),
        Value::Integer(_) => (':', None),
        Value::Map(pairs) => ('%', Some(pairs.items())),
        Value::Null => ('_', None),
        Value::Push(items) => ('>', Some(*items)),
        Value::Set(items) => ('~', Some(*items)),
        Value::Simple(_) => ('+', None),
        Value::Verbatim { .. } => ('=', None),
    };
    shape.push(kind);
    let Some(children) = children else { return };
    let shapes: BTreeSet<String> = children
        .map(|child| {
            let mut shape = String::new();
            sketch(&child, &mut shape);
            shape
        })
        .collect();
    shape.push('[');
    shape.extend(shapes);
    shape.push(']');
}

/// The commands of one connection.
pub(crate) struct Scene {
    pub(crate) name: &'static str,
    /// The server is a cluster of one node.
    pub(crate) cluster: bool,
    /// The scene is for RESP3 only.
    pub(crate) resp3_only: bool,
    pub(crate) steps: Vec<Step>,
}

/// The words of a command.
pub(crate) type Words = Vec<String>;

pub(crate) enum Step {
    /// Commands that are sent together on the recorded connection.
    Ask(Vec<Words>),
    /// A command on another connection.
    Other(Words),
}

/// All scenes, in order.
pub(crate) fn scenes() -> Vec<Scene> {
    let mut scenes: Vec<Scene> = Vec::new();
    let text = include_str!("scenes.txt");
    let lines = text.lines().map(str::trim);
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(header) = line.strip_prefix("== ") {
            scenes.push(scene(header));
        } else {
            let scene = scenes.last_mut().expect("a scene begins with its header");
            scene.steps.push(step(line));
        }
    }
    scenes
}

fn scene(header: &'static str) -> Scene {
    let mut words = header.split(' ');
    let name = words.next().expect("a split has a first part");
    let flags: Vec<_> = words.collect();
    Scene {
        name,
        cluster: flags.contains(&"cluster"),
        resp3_only: flags.contains(&"resp3"),
        steps: Vec::new(),
    }
}

fn step(line: &str) -> Step {
    match line.strip_prefix("other> ") {
        Some(command) => Step::Other(words(command)),
        None => Step::Ask(line.split(" ; ").map(words).collect()),
    }
}

/// Splits a line at spaces outside of double quotes. Within quotes, a backslash escapes a quote or a backslash.
fn words(command: &str) -> Words {
    let mut words = Vec::new();
    let mut rest = command.trim();
    while !rest.is_empty() {
        let (word, behind) = if let Some(quoted) = rest.strip_prefix('"') {
            until_quote(quoted)
        } else {
            let (word, behind) = rest.split_once(' ').unwrap_or((rest, ""));
            (placeholder(word), behind)
        };
        words.push(word);
        rest = behind.trim_start();
    }
    words
}

/// The text up to the closing quote, and the text after it.
fn until_quote(text: &str) -> (String, &str) {
    let mut word = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return (word, &text[at + 1..]),
            '\\' if text[at + 1..].starts_with(['"', '\\']) => {
                word.extend(characters.next().map(|(_, escaped)| escaped));
            }
            _ => word.push(character),
        }
    }
    panic!("no closing quote in {text}")
}

/// The word, or the script that it stands for.
fn placeholder(word: &str) -> String {
    let inner = word.strip_circumfix('{', '}');
    let Some((name, part)) = inner.and_then(|inner| inner.split_once('.')) else {
        return word.to_owned();
    };
    let Script { sha, text } = match name {
        "acquire" => script::ACQUIRE,
        "extend" => script::EXTEND,
        "release" => script::RELEASE,
        _ => panic!("no script {name}"),
    };
    match part {
        "sha" => sha.to_owned(),
        "text" => text.to_owned(),
        _ => panic!("no part {part} of a script"),
    }
}
